package lanyinglog;

import com.google.gson.JsonObject;
import java.io.File;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import okhttp3.HttpUrl;
import okhttp3.OkHttpClient;
import org.jetbrains.annotations.Nullable;

/**
 * A connection to a cluster, which all threads of an application share.
 *
 * <p>No call but {@link #close} blocks. It is retried at one server after another until its timeout, and its future
 * fails with a {@link LanyingException}. Futures complete on the library's threads, in any order. Cancelling one does
 * not stop its call.
 */
public final class Client implements AutoCloseable {
    /** The highest limit that a node takes for a count. */
    private static final int COUNT_MAX = 100_000;

    private final Transport transport;
    private final Publisher publisher;
    private final Streams streams;
    private final Push push;
    private final long closeTimeoutMs;

    private Client(Builder builder) {
        OkHttpClient http = builder.http == null ? new OkHttpClient() : builder.http;
        Servers servers = new Servers(builder.servers, builder.silenceMsMin);
        transport = new Transport(servers, http, new Tokens(builder.tokens), builder.timeoutMs);
        publisher = new Publisher(transport);
        streams = new Streams(transport, builder.callbacks);
        push = new Push(streams, builder.directory);
        closeTimeoutMs = builder.closeTimeoutMs;
    }

    /** Takes the URLs of a proxy, or of the web ports of nodes or edges. They are tried in this order. */
    public static Builder builder(String... urls) {
        return new Builder(urls);
    }

    /** Stores a text once, after this client's earlier publishes and commits. */
    public CompletableFuture<Ack> publish(String topic, String text) {
        return batch().add(topic, text).commit();
    }

    /** Stores bytes. For a key or headers, use a {@link #batch}. */
    public CompletableFuture<Ack> publish(String topic, byte[] payload) {
        return batch().add(topic, payload).commit();
    }

    /**
     * Stores a text, unless this user has stored the same under this key, even in another process. Another text under
     * the key fails with {@code key_reused}. The log remembers a key for a week, or until it has seen a million others.
     */
    public CompletableFuture<Ack> publishOnce(String key, String topic, String text) {
        return batch().add(topic, text).commitOnce(key);
    }

    /**
     * Deletes a message for all readers, which needs a key with {@code --delete}. It is no error if the message is
     * already gone, but a seq of another topic fails with {@code bad_batch}. The deletion is itself a message, to
     * {@code $sys.deleted.} and the topic, and this yields its acknowledgement.
     */
    public CompletableFuture<Ack> deleteMessage(String topic, long seq) {
        return batch().deleteMessage(topic, seq).commit();
    }

    /**
     * Takes back the notification that has this id in {@link Ack#notifications}. It leaves the user's inbox, and wakes
     * no further device. An unknown id is no error.
     */
    public CompletableFuture<Ack> withdraw(String user, String id) {
        return batch().withdraw(user, id).commit();
    }

    /** Begins an atomic batch. */
    public Batch batch() {
        return new Batch(publisher);
    }

    /**
     * Yields each message that this client publishes after this call, and each that is stored after the subscription is
     * {@link Subscription#ready}. Until then, this client's publishes that match it wait, at most for their timeout.
     */
    public Subscription subscribe(String filter, Consumer<Message> listener) {
        return subscribe(filter, "new", listener);
    }

    /**
     * Yields each message once and in order. {@code start} is {@code "new"}, {@code "first"}, {@code "-50"} for the
     * last 50, {@link Page#next}, {@link Subscription#place}, or the seq of the last message that you have.
     */
    public Subscription subscribe(String filter, String start, Consumer<Message> listener) {
        return subscribe(Collections.singletonList(filter), start, listener);
    }

    /** Subscribes to several filters over one connection. There is no order between the messages of two logs. */
    public Subscription subscribe(Collection<String> filters, String start, Consumer<Message> listener) {
        return subscribe(filters, start, false, listener);
    }

    /**
     * With {@code skipExpired}, it leaves out the messages that a retention rule has expired, instead of ending with
     * {@code trimmed}.
     */
    public Subscription subscribe(
        Collection<String> filters, String start, boolean skipExpired, Consumer<Message> listener) {
        if (start == null || !start.matches("new|first|.*[0-9].*")) {
            throw new IllegalArgumentException("'" + start + "' is no start: give new, first, -50 or a place");
        }
        boolean isPlace = !start.matches("new|first|-.*");
        String target = "/v1/stream?" + Names.filters(filters) + (isPlace ? "" : "&from=" + Names.inUrl(start));
        if (skipExpired) {
            target += "&skip_expired=true";
        }
        Subscription stream = streams.open(target, start, isPlace ? start : null, new MessageFeed(checked(listener)));
        if (start.equals("new")) {
            transport.newStarts.add(filters, stream.started);
        }
        return stream;
    }

    /** The newest messages. */
    public CompletableFuture<Page> history(String filter, int limit) {
        return history(filter, limit, "new");
    }

    /** The messages that precede a page, whose {@link Page#before} this takes. For the first, give {@code "new"}. */
    public CompletableFuture<Page> history(String filter, int limit, String before) {
        return transport.async(deadlineMs -> {
            String query = "filter=" + Names.inUrl(filter) + "&count=" + limit + "&before=" + Names.inUrl(before);
            return new Page(transport.getWithGiven("/v1/messages?" + query, deadlineMs));
        });
    }

    /** Counts the messages after a seq exactly. From 100,000 messages on, it fails with {@code bad_request}. */
    public CompletableFuture<Integer> count(String filter, long after) {
        return transport.async(deadlineMs -> {
            int count = readCount(filter, after, COUNT_MAX, deadlineMs);
            if (count == COUNT_MAX) {
                throw new LanyingException("bad_request", filter + " has " + COUNT_MAX + " messages or more, which is "
                    + "too many for an exact count: give a limit, or count after a later seq");
            }
            return count;
        });
    }

    /** Counts the messages after a seq, up to a limit. A count that equals the limit has stopped there. */
    public CompletableFuture<Integer> count(String filter, long after, int limit) {
        return transport.async(deadlineMs -> readCount(filter, after, limit, deadlineMs));
    }

    private int readCount(String filter, long after, int limit, long deadlineMs) {
        String query = "filter=" + Names.inUrl(filter) + "&after=" + after + "&limit=" + limit;
        JsonObject counted = transport.getWithGiven("/v1/count?" + query, deadlineMs);
        return counted.getAsJsonArray("counts").get(0).getAsInt();
    }

    /** Yields who is subscribed to these topics, at first and after each change. */
    public Subscription presence(String filter, Consumer<Presence> listener) {
        return streams.open("/v1/present?filter=" + Names.inUrl(filter), new PresenceFeed(checked(listener)));
    }

    /** The rooms of the token's user, each with the user's role in it. */
    public CompletableFuture<Map<String, String>> rooms() {
        return transport.async(deadlineMs -> {
            Map<String, String> roles = new LinkedHashMap<>();
            transport.rows("/v1/rooms?", null, Integer.MAX_VALUE, deadlineMs)
                .forEach(row -> roles.put(Json.text(row, "room"), Json.text(row, "role")));
            return roles;
        });
    }

    /** A table, which exists while it has rows. */
    public Table table(String name) {
        return new Table(name, publisher, streams);
    }

    /** This phone's registration, receipts and inbox. */
    public Push push() {
        return push;
    }

    /** Joins a consumer group, or creates it with this filter, and runs up to {@code concurrency} jobs at a time. */
    public Worker work(String group, String filter, int concurrency, Worker.Handler handler) {
        return work(group, filter, concurrency, Collections.emptyMap(), handler);
    }

    /** Also takes a new group's options, as over HTTP: mode, ack_timeout_s, max_deliver, backoff, from and log. */
    public Worker work(
            String group, String filter, int concurrency, Map<String, String> options, Worker.Handler handler) {
        return new Worker(transport, group, concurrency, handler).start(filter, options);
    }

    /**
     * Calls any route that answers with a JSON object. Escape the names in its path with {@link Names#inUrl}. A write
     * is retried only while it can't have taken effect.
     */
    public CompletableFuture<JsonObject> http(String method, String path, @Nullable String json) {
        if (!path.startsWith("/") || !method.matches(json == null ? "GET|POST|PUT|PATCH|DELETE" : "POST|PUT|PATCH")) {
            throw new IllegalArgumentException(
                "give a path that begins with /, and POST, PUT, PATCH, or without a body GET or DELETE");
        }
        return transport.async(deadlineMs -> {
            Operation operation = new Operation(method, path, deadlineMs).header("Accept", "application/json");
            operation.body = Names.utf8(json == null ? "" : json);
            operation.isIdempotent = false;
            // A write has only this attempt, and a read with wait is a long poll.
            operation.waitMs = operation.isRead() && !path.matches(".*[?&]wait=.*") ? 0 : transport.timeoutMs;
            return transport.call(operation);
        });
    }

    /** Disconnects all streams, for an app in the background. Calls, receipts and workers go on. */
    public void pause() {
        streams.setPaused(true);
    }

    /** Continues the streams without a gap, and retries at once whatever waits for the network. */
    public void resume() {
        streams.setPaused(false);
        transport.retryNow();
    }

    /**
     * Ends all streams, and begins no further call or job. Those that have begun get {@link Builder#closeTimeout} to
     * finish, and then fail with {@code closed}. It waits for that, except on Android and on the library's threads.
     */
    @Override
    public void close() {
        if (transport.shutdown.begin()) {
            transport.tokens.freeze(!transport.shutdown.isIdle());
            streams.restartAll();
            Threads.SHARED.execute(() -> transport.close(closeTimeoutMs));
        }
        if (Threads.mayWait()) {
            transport.shutdown.closed.exceptionally(left -> null).join();
        }
    }

    /** Completes when closing is over. It fails with {@code closed} and their numbers if calls or jobs were cut off. */
    public CompletableFuture<@Nullable Void> closed() {
        return transport.shutdown.closed.thenApply(nothing -> nothing); // a copy, which the caller may cancel
    }

    /** Otherwise a null listener would fail only at the first event. */
    static <T> T checked(T listener) {
        return Objects.requireNonNull(listener, "the listener is null");
    }

    /** A client's settings. */
    public static final class Builder {
        /** Tests, whose process may stand still, raise it. */
        long silenceMsMin = Servers.SILENCE_MS_MIN;
        private final List<String> servers = new ArrayList<>();
        private @Nullable Callable<String> tokens;
        private @Nullable File directory;
        private @Nullable OkHttpClient http;
        private Executor callbacks = Runnable::run;
        private long timeoutMs = 60_000;
        private long closeTimeoutMs = 10_000;

        private Builder(String... urls) {
            for (String url : urls) {
                HttpUrl parsed = url == null ? null : HttpUrl.parse(url);
                if (parsed == null || parsed.query() != null || parsed.fragment() != null) {
                    throw new IllegalArgumentException("'" + url + "' is not a URL like https://push.shop.example");
                }
                servers.add(parsed.toString().replaceAll("/+$", ""));
            }
            if (servers.isEmpty()) {
                throw new IllegalArgumentException("give at least one URL");
            }
        }

        /** Where tokens come from. It may block. It is called again after a refusal, to register and for an inbox. */
        public Builder token(Callable<String> source) {
            tokens = source;
            return this;
        }

        /** Where the phone's secret and unsent receipts outlast the process. It must not be part of a backup. */
        public Builder directory(File parent) {
            directory = parent;
            return this;
        }

        /** Where the listeners of streams run. By default, each runs on its stream's thread. */
        public Builder callbacksOn(Executor executor) {
            callbacks = Objects.requireNonNull(executor, "executor");
            return this;
        }

        /** The application's settings for TLS, proxies and DNS. Its interceptors must not buffer responses. */
        public Builder httpClient(OkHttpClient client) {
            http = client;
            return this;
        }

        /** How long a call is retried: 60 s by default. A publish that is merged with later ones gets their time. */
        public Builder timeout(long time, TimeUnit unit) {
            if (unit.toMillis(time) < 1) {
                throw new IllegalArgumentException("the timeout must be at least 1 ms");
            }
            timeoutMs = Math.min(unit.toMillis(time), Operation.FOREVER_MS);
            return this;
        }

        /** How long {@link Client#close} lets calls and jobs finish: 10 s by default. */
        public Builder closeTimeout(long time, TimeUnit unit) {
            if (time < 0) {
                throw new IllegalArgumentException("the timeout of close must not be negative");
            }
            closeTimeoutMs = Math.min(unit.toMillis(time), Operation.FOREVER_MS);
            return this;
        }

        /** Makes the client, which begins to send the receipts that its directory has. */
        public Client build() {
            return new Client(this);
        }
    }
}
