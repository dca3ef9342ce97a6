package lanyinglog;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.io.File;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.jetbrains.annotations.Nullable;

/**
 * This phone's registration, and its queue of receipts and sign-outs.
 *
 * <ol>
 * <li>Calls are saved in their order, by a thread that never waits for the network.
 * <li>A queued request has the secret of its time. A token may be the next user's. So a receipt that a sign-out follows
 * never uses one, and only the secret can confirm a sign-out.
 * <li>One thread sends, and a registration waits for the sign-outs before it. So none of them can undo it.
 * <li>The next client with the same directory has the same two threads, because this one may still be closing.
 * </ol>
 */
final class Device {
    private static final String REGISTRATION = "device.json";
    private static final String RECEIPT = ".receipt";
    private static final String SIGN_OUT = ".sign-out";
    private static final String QUEUED = "[0-9]{12}-[0-9a-f-]+\\.(receipt|sign-out)";
    private static final int QUEUED_MAX = 1_000;
    private static final int DEVICES_MAX = 10;
    private static final long ATTEMPT_MS = 8_000;
    private static final long UNAPPLIED_MS_MAX = TimeUnit.DAYS.toMillis(1);
    /** Their threads end when idle, and an application has one directory or a few. */
    private static final Map<File, Executor> SAVERS = new ConcurrentHashMap<>();
    private static final Map<File, Executor> SENDERS = new ConcurrentHashMap<>();

    private final Transport transport;
    private final Records records;
    private final Executor saver;
    private final Executor sender;
    private final Map<String, CompletableFuture<Boolean>> waiting = new ConcurrentHashMap<>();
    private volatile int signOuts;
    /** Whether a missing registration means that there is none. */
    private volatile boolean knowsRegistration;
    private @Nullable Scope flushing;
    /** That of the user who has signed out last, whose session may have ended since. */
    private volatile @Nullable String lastToken;

    Device(Transport transport, @Nullable File directory) {
        this.transport = transport;
        records = new Records(directory);
        knowsRegistration = directory != null;
        saver = threadOf(SAVERS, directory);
        sender = threadOf(SENDERS, directory);
        saver.execute(this::flushSoon);
    }

    private static Executor threadOf(Map<File, Executor> shared, @Nullable File directory) {
        Executor own = Threads.pool(1, Threads.WAITING_MAX);
        return directory == null ? own : shared.computeIfAbsent(directory.getAbsoluteFile(), absent -> own);
    }

    CompletableFuture<String> register(JsonObject body) {
        CompletableFuture<String> registered = new CompletableFuture<>();
        long deadlineMs = transport.deadlineMs();
        if (!transport.shutdown.admit(registered)) {
            return registered;
        }
        return inOrder(registered, () -> {
            int session = signOuts;
            knowsRegistration = true;
            Threads.submit(sender, () -> register(body, session, deadlineMs))
                .whenComplete((id, error) -> complete(registered, id, error));
        });
    }

    private String register(JsonObject body, int session, long deadlineMs) {
        if (hasSignOutAfter("")) {
            flush(() -> deadlineMs);
        }
        transport.tokens.forget(); // it may be the previous user's
        Operation operation = new Operation("PUT", "/v1/push/devices", deadlineMs).with(body);
        // An attempt that may have registered the phone is completed, because signing out needs its secret.
        operation.isWanted = () -> session == signOuts || !operation.isDefinite;
        JsonObject registration = transport.call(operation);
        registration.addProperty("at", System.currentTimeMillis());
        try {
            keep(registration, session);
        } catch (LanyingException error) {
            throw new LanyingException(error.code(), error.getMessage(), false, 0, error);
        }
        return Json.text(registration, "device");
    }

    private synchronized void keep(JsonObject registration, int session) {
        if (session != signOuts) {
            // The sign-out that came meanwhile has no secret of this registration. Its caller waits for that too.
            List<String> names = records.names(".*" + SIGN_OUT);
            CompletableFuture<Boolean> sent = names.isEmpty() ? null : waiting.remove(names.get(names.size() - 1));
            enqueue(SIGN_OUT, registration, sent == null ? new CompletableFuture<>() : sent);
            return;
        }
        for (String name : records.names(QUEUED)) {
            JsonObject signOut = name.endsWith(SIGN_OUT) ? records.get(name) : null;
            if (signOut != null && Json.text(signOut, "device").equals(Json.text(registration, "device"))) {
                records.remove(name);
            }
        }
        // After a new token, or with a second provider, the earlier device gets notifications too.
        List<JsonObject> devices = registrations();
        devices.removeIf(one -> Json.text(one, "device").equals(Json.text(registration, "device")));
        JsonArray earlier = new JsonArray();
        devices.subList(Math.max(0, devices.size() + 1 - DEVICES_MAX), devices.size()).forEach(earlier::add);
        registration.add("earlier", earlier);
        records.put(REGISTRATION, registration);
    }

    /** One for each device, the newest last. */
    private List<JsonObject> registrations() {
        List<JsonObject> devices = new ArrayList<>();
        JsonObject newest = records.get(REGISTRATION);
        if (newest != null) {
            devices.addAll(Json.list(newest, "earlier", JsonElement::getAsJsonObject));
            JsonObject own = newest.deepCopy();
            own.remove("earlier");
            devices.add(own);
        }
        return devices;
    }

    CompletableFuture<Boolean> report(JsonObject receipt) {
        CompletableFuture<Boolean> sent = new CompletableFuture<>();
        return inOrder(sent, () -> {
            if (records.names(QUEUED).size() >= QUEUED_MAX) {
                throw new LanyingException("busy", QUEUED_MAX + " receipts are waiting for the network");
            }
            JsonObject registration = records.get(REGISTRATION);
            String secret = registration == null ? null : Json.optional(registration, "secret");
            enqueue(RECEIPT, Json.of("receipt", receipt, "secret", secret), sent);
        });
    }

    CompletableFuture<Boolean> signOut(@Nullable String token) {
        CompletableFuture<Boolean> sent = new CompletableFuture<>();
        return inOrder(sent, () -> {
            lastToken = token == null ? lastToken : token;
            signOuts++;
            List<JsonObject> devices = registrations();
            List<String> queued = records.names(QUEUED);
            if (devices.isEmpty() && !queued.isEmpty() && queued.get(queued.size() - 1).endsWith(SIGN_OUT)) {
                complete(sent, false, null);
                return;
            }
            if (!knowsRegistration) {
                enqueue(SIGN_OUT, new JsonObject(), new CompletableFuture<>());
                throw new LanyingException("store", "no device is known: give the client a directory, or register");
            }
            // Without a registration, it still separates this user's receipts from the next user's token.
            if (devices.isEmpty()) {
                devices.add(new JsonObject());
            }
            CompletableFuture<Boolean> all = CompletableFuture.completedFuture(true);
            for (JsonObject registration : devices) {
                CompletableFuture<Boolean> removed = new CompletableFuture<>();
                enqueue(SIGN_OUT, registration, removed);
                all = all.thenCombine(removed, Boolean::logicalAnd);
            }
            records.remove(REGISTRATION);
            all.whenComplete((isDone, error) -> complete(sent, isDone, error == null ? null : error.getCause()));
        });
    }

    private <T> CompletableFuture<T> inOrder(CompletableFuture<T> result, Runnable step) {
        Threads.submit(saver, () -> {
            synchronized (this) {
                step.run();
            }
            return null;
        }).exceptionally(error -> {
            complete(result, null, error);
            return null;
        });
        return transport.shutdown.track(Shutdown.CALLS, result);
    }

    /** On another thread, because a continuation may wait for a further call. */
    private static <T> void complete(@Nullable CompletableFuture<T> call, @Nullable T value, @Nullable Throwable why) {
        if (call != null) {
            Threads.submit(Threads.SHARED, () -> why == null ? call.complete(value) : call.completeExceptionally(why));
        }
    }

    private synchronized void enqueue(String kind, JsonObject record, CompletableFuture<Boolean> sent) {
        List<String> queued = records.names(QUEUED);
        long number = queued.isEmpty() ? 0 : Long.parseLong(queued.get(queued.size() - 1).substring(0, 12)) + 1;
        String name = String.format(Locale.ROOT, "%012d-%s%s", number, UUID.randomUUID(), kind);
        records.put(name, record);
        waiting.put(name, sent);
        flushSoon();
    }

    private synchronized List<String> queued() {
        return records.names(QUEUED);
    }

    private boolean hasSignOutAfter(String name) {
        return queued().stream().anyMatch(other -> other.endsWith(SIGN_OUT) && other.compareTo(name) > 0);
    }

    private synchronized void flushSoon() {
        if (flushing != null) {
            flushing.wake();
        } else if (!queued().isEmpty() || !waiting.isEmpty()) {
            Scope scope = transport.scope();
            flushing = scope;
            Threads.SHARED.execute(() -> flushUntilEmpty(scope));
        }
    }

    private void flushUntilEmpty(Scope scope) {
        for (int failures = 0; true; failures++) {
            long attemptMs = Math.min(transport.timeoutMs, ATTEMPT_MS << Math.min(failures, 2));
            CompletableFuture<Boolean> attempt = Threads.submit(sender, () -> {
                flush(() -> Threads.nowMs() + attemptMs);
                return true;
            }).exceptionally(error -> false);
            // Offline, a registration ahead of it holds the sender for its whole timeout.
            while (!scope.await(attempt, ATTEMPT_MS) && !scope.isCancelled()) {
                leaveForLater();
            }
            boolean isOnline = attempt.join();
            synchronized (this) {
                boolean isOver = scope.isCancelled() || queued().isEmpty();
                if (isOver || !isOnline) {
                    leaveForLater();
                }
                if (isOver) {
                    flushing = null;
                    scope.close();
                    return;
                }
            }
            scope.sleep(20 * Threads.backoffMs(failures)); // up to four minutes, which spares the battery
        }
    }

    private void leaveForLater() {
        waiting.keySet().forEach(name -> complete(waiting.remove(name), false, null));
    }

    /** Throws if a request has to be tried again. Only a node's lasting refusal drops one. */
    private void flush(Supplier<Long> deadlineMs) {
        for (String name : queued()) {
            JsonObject record = records.get(name);
            LanyingException refusal = null;
            boolean isDone = true;
            try {
                if (record != null && name.endsWith(SIGN_OUT)) {
                    isDone = sendSignOut(record, deadlineMs.get());
                } else if (record != null && record.get("receipt") instanceof JsonObject) {
                    isDone = sendReceipt(name, record, deadlineMs.get());
                }
            } catch (LanyingException error) {
                if (error.status == 0 || error.status == 507 || Transport.isTemporary(error.status)) {
                    throw error;
                }
                Transport.LOG.warning("dropped " + name + ": " + error.getMessage());
                refusal = error;
            }
            if (isDone) {
                records.remove(name);
            }
            complete(waiting.remove(name), isDone, refusal);
        }
    }

    private boolean sendSignOut(JsonObject registration, long deadlineMs) {
        String target = "/v1/push/devices?device=" + Names.inUrl(Json.text(registration, "device"));
        // A refused secret is final, unless no pusher has stored the registration yet.
        boolean isStored = Json.flag(registration, "applied")
            || System.currentTimeMillis() - Json.number(registration, "at") > UNAPPLIED_MS_MAX;
        try {
            return sendWithSecret(new Operation("DELETE", target, deadlineMs), registration) || isStored;
        } catch (LanyingException error) {
            if (error.status != 403) {
                throw error;
            }
            // A restored cluster has the device, but only its older secrets.
            if (!isStored || !removeWithToken(target, deadlineMs)) {
                return false;
            }
            sendWithSecret(new Operation("DELETE", target, deadlineMs), registration); // throws if it is still there
            return true;
        }
    }

    /** Returns whether a pusher has applied that. */
    private boolean removeWithToken(String target, long deadlineMs) {
        Operation operation = new Operation("DELETE", target, deadlineMs);
        String token = lastToken;
        if (token != null) {
            operation.header("Authorization", "Bearer " + token);
        }
        try {
            return Json.flag(transport.call(operation), "applied");
        } catch (LanyingException error) {
            if (error.status == 401 && token != null) {
                lastToken = null;
                return removeWithToken(target, deadlineMs);
            }
            throw error;
        }
    }

    private boolean sendReceipt(String name, JsonObject record, long deadlineMs) {
        Operation operation = new Operation("POST", "/v1/push/receipts", deadlineMs);
        if (sendWithSecret(operation.with(record.getAsJsonObject("receipt")), record)) {
            return true;
        }
        if (!transport.tokens.hasSource() || hasSignOutAfter(name)) {
            String why = "a receipt needs a registered device, or the token of its user";
            throw new LanyingException("bad_token", why, operation.isDefinite, 401, null);
        }
        operation.headers.clear();
        operation.isWanted = () -> !hasSignOutAfter(name);
        return isAuthorized(operation);
    }

    private boolean sendWithSecret(Operation operation, JsonObject record) {
        String secret = Json.text(record, "secret");
        return secret.matches("[!-~]+") && isAuthorized(operation.header("Authorization", "Device " + secret));
    }

    private boolean isAuthorized(Operation operation) {
        try {
            transport.call(operation);
            return true;
        } catch (LanyingException error) {
            if (error.status == 401) {
                return false;
            }
            throw error;
        }
    }
}
