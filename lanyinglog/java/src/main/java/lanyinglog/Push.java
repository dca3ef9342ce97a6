package lanyinglog;

import com.google.gson.JsonObject;
import java.io.File;
import java.util.List;
import java.util.Locale;
import java.util.TimeZone;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import org.jetbrains.annotations.Nullable;

/** An app's part in notifications. The user is that of the token. */
public final class Push {
    private final Transport transport;
    private final Streams streams;
    private final Device device;
    private final List<Subscription> inboxes = new CopyOnWriteArrayList<>();

    Push(Streams streams, @Nullable File directory) {
        this.transport = streams.transport;
        this.streams = streams;
        device = new Device(transport, directory);
    }

    /**
     * Registers this phone with its zone and language, keeps its secret, and yields its id. Call it at each start and
     * sign-in, and when the provider's token changes. Signing out removes the last ten devices.
     */
    public CompletableFuture<String> register(String provider, String token) {
        return device.register(Json.of("provider", provider, "token", token,
            "zone", TimeZone.getDefault().getID(), "language", Locale.getDefault().toLanguageTag()));
    }

    /**
     * Reports that a notification was {@code delivered}, {@code confirmed} or {@code opened}. A registered phone needs
     * no token for it. The receipt is first saved in the client's directory. The result is true if the server has it,
     * and after at most 8 s false: it is then left to this client, or the next one with that directory.
     */
    public CompletableFuture<Boolean> report(String id, String status) {
        return report(id, status, null);
    }

    /** Like {@link #report(String, String)}, with the id of the button that was tapped. */
    public CompletableFuture<Boolean> report(String id, String status, @Nullable String action) {
        return device.report(Json.of("id", id, "status", status, "action", action));
    }

    /**
     * Removes this phone from its user, closes the inboxes, and forgets the token. It is saved like a receipt, with the
     * same result. It needs a token only after a restore, and fails with {@code forbidden} if that is another user's.
     * Other subscriptions are yours to close. A client without a directory fails with {@code store}, unless it has
     * registered the phone itself.
     */
    public CompletableFuture<Boolean> signOut() {
        inboxes.forEach(Subscription::close);
        return device.signOut(transport.tokens.forget());
    }

    /** Yields what is unread, and then what arrives. Each new inbox yields an entry again until it is confirmed. */
    public Subscription inbox(Consumer<InboxEntry> listener) {
        return inbox(listener, id -> { });
    }

    /** Also yields the id of each such entry that is then read on any device, replaced, withdrawn or cancelled. */
    public Subscription inbox(Consumer<InboxEntry> listener, Consumer<String> onRemoved) {
        Client.checked(listener);
        transport.tokens.forget(); // it may be the previous user's
        Feed feed = new InboxFeed(fields -> listener.accept(new InboxEntry(fields, this)), Client.checked(onRemoved));
        Subscription inbox = streams.open("/v1/push/inbox", feed);
        inboxes.add(inbox);
        inbox.ended().whenComplete((result, error) -> inboxes.remove(inbox));
        return inbox;
    }

    /** The number of unread entries, for a badge. */
    public CompletableFuture<Integer> countUnread() {
        return transport.async(
            deadlineMs -> (int) Json.number(transport.get("/v1/push/inbox/unread", deadlineMs), "unread"));
    }

    /** Marks the entry with this id, and all older ones, as read. It yields whether a pusher has applied that yet. */
    public CompletableFuture<Boolean> markAllRead(String through) {
        return transport.async(deadlineMs ->
            change(new Operation("POST", "/v1/push/inbox/read?through=" + Names.inUrl(through), deadlineMs)));
    }

    /** The user's preferences: off, consent, quiet, zone, personalise and language. */
    public CompletableFuture<JsonObject> preferences() {
        return transport.async(deadlineMs -> transport.get("/v1/push/preferences", deadlineMs));
    }

    /** Changes the given preferences, where null restores a default. It yields whether a pusher has applied that. */
    public CompletableFuture<Boolean> prefer(JsonObject choices) {
        JsonObject body = choices.deepCopy();
        return transport.async(
            deadlineMs -> change(new Operation("PUT", "/v1/push/preferences", deadlineMs).with(body)));
    }

    private boolean change(Operation operation) {
        return Json.flag(transport.call(operation), "applied");
    }
}
