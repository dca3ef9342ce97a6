package lanyinglog;

import java.io.IOException;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.logging.Level;
import okhttp3.Response;
import okio.BufferedSource;
import org.jetbrains.annotations.Nullable;

/**
 * A stream of messages, rows, presence or inbox entries. It has a connection and a thread, and reconnects by itself.
 *
 * <p>It reads an event only when the listener has returned from the previous one. So no queue grows, and the calls
 * stay in order on any executor.
 */
public final class Subscription implements AutoCloseable {
    private static final String EVENTS = "text/event-stream";
    /** Unless the node announces less, as it does while the stream is active. */
    private static final int IDLE_KEEPALIVE_S = 25;
    private static final int IDLE_SILENCE_MS = 40_000;
    /** After a connection that has lasted this long, the backoff starts anew. */
    private static final long STABLE_MS = 2_000;

    /** Completes when the start is fixed, or the stream has ended. No code of the application runs on it. */
    final CompletableFuture<@Nullable Void> started = new CompletableFuture<>();
    private final Streams streams;
    private final Transport transport;
    private final String target;
    private final String start;
    private final Feed feed;
    private final CompletableFuture<@Nullable Void> ready = new CompletableFuture<>();
    private final CompletableFuture<@Nullable Void> ended = new CompletableFuture<>();
    private volatile @Nullable String after;
    private volatile @Nullable LanyingException problem;
    private volatile @Nullable Scope current;
    private volatile boolean closed;
    private volatile boolean isIdle;

    Subscription(Streams streams, String target, String start, @Nullable String after, Feed feed) {
        this.streams = streams;
        this.transport = streams.transport;
        this.target = target;
        this.start = start;
        this.after = after;
        this.feed = feed;
    }

    /**
     * The start for a later subscription to messages, after the last one from which the listener has returned. After
     * {@code trimmed} or {@code rewound}, it is where the log goes on.
     */
    public String place() {
        return Objects.toString(after, start);
    }

    /** Completes when a subscription's start is fixed, or the listener has all current rows, entries or users. */
    public CompletableFuture<@Nullable Void> ready() {
        return ready;
    }

    /**
     * Completes after {@link #close}. Otherwise it fails with the reason for the end, such as the code {@code trimmed},
     * {@code rewound}, {@code forbidden}, or {@code listener_failed} if the listener has thrown.
     */
    public CompletableFuture<@Nullable Void> ended() {
        return ended;
    }

    /** Why it is reconnecting, or null if it is not. */
    public @Nullable LanyingException problem() {
        return problem;
    }

    /** Ends the stream. It does not wait for a listener that is running. */
    @Override
    public void close() {
        closed = true;
        restart();
    }

    /** Makes the loop look at its flags again. It sets its scope before it reads them, so it misses no change. */
    void restart() {
        Scope scope = current;
        if (scope != null) {
            scope.cancel();
        }
    }

    void restartIfIdle() {
        if (isIdle) {
            restart();
        }
    }

    void run() {
        try {
            try {
                reconnectUntilClosed();
            } finally {
                started.complete(null);
            }
            ready.completeExceptionally(new LanyingException("closed", "the stream was closed before it was ready"));
            ended.complete(null);
        } catch (Throwable error) {
            Transport.LOG.log(Level.WARNING, "the stream " + target + " has ended", error);
            ready.completeExceptionally(LanyingException.of(error));
            ended.completeExceptionally(LanyingException.of(error));
        } finally {
            streams.remove(this);
        }
    }

    private void reconnectUntilClosed() {
        int failures = 0;
        while (true) {
            try (Scope scope = transport.scope()) {
                current = scope;
                if (closed || transport.shutdown.hasBegun()) {
                    return;
                }
                if (isPaused()) {
                    scope.sleep(Operation.FOREVER_MS);
                } else {
                    long beganMs = Threads.nowMs();
                    follow(scope);
                    failures = scope.isCancelled() || Threads.nowMs() - beganMs > STABLE_MS ? 0 : failures + 1;
                    scope.sleep(Threads.backoffMs(failures));
                }
            }
        }
    }

    /** A subscription from "new" first learns its place, or it would miss what is stored during the pause. */
    private boolean isPaused() {
        return streams.isPaused() && (after != null || !start.equals("new"));
    }

    /** Reads one connection. It returns if another can go on, and throws if none can. */
    private void follow(Scope scope) {
        Operation operation = Operation.persistent("GET", target);
        // A node takes a client that names event streams for a browser, and gives it no status for most errors.
        operation.header("Accept", target.matches("/v1/(stream|watch).*") ? "*/*" : EVENTS);
        if (after != null) {
            operation.header("Last-Event-ID", Names.inHeader(after));
        }
        operation.header("Prefer", "quick-keepalives");
        operation.onRetry = failure -> problem = failure;
        try (BufferedSource source = transport.send(operation, scope, Subscription::eventsOf)) {
            feed.connected();
            int keepaliveS = IDLE_KEEPALIVE_S;
            while (!scope.isCancelled() && !isPaused()) {
                Event event = read(source, operation, keepaliveS);
                keepaliveS = event.keepaliveS == 0 ? keepaliveS : event.keepaliveS;
                if (event.name.equals("expired")) {
                    problem = new LanyingException("bad_token", Json.text(event.json, "message"));
                    transport.tokens.refused(operation.token);
                    return;
                }
                problem = null;
                take(event, scope);
            }
        } catch (IOException error) {
            if (!scope.isCancelled()) {
                problem = transport.broken(operation, error);
            }
        } catch (LanyingException error) {
            if (!error.code().equals("closed")) {
                throw error;
            }
        }
    }

    private Event read(BufferedSource source, Operation operation, int keepaliveS) throws IOException {
        if (source.getBuffer().size() == 0 && operation.socket != null) {
            boolean isQuick = keepaliveS < IDLE_KEEPALIVE_S;
            operation.silences = 0;
            operation.socket.setSoTimeout(
                isQuick ? 1_000 * keepaliveS + (int) transport.silenceMs(operation) : IDLE_SILENCE_MS);
            isIdle = !isQuick;
            try {
                source.request(1);
            } finally {
                isIdle = false;
            }
        }
        return Event.read(source);
    }

    private static BufferedSource eventsOf(Response response) throws IOException {
        if (!response.header("Content-Type", "").startsWith(EVENTS)) {
            response.close();
            throw new IOException("the response is no event stream");
        }
        return response.body().source();
    }

    private void take(Event event, Scope scope) {
        if (event.name.equals("forbidden")) {
            throw new LanyingException("forbidden", Json.text(event.json, "message"));
        }
        if (event.id != null) {
            started.complete(null); // before the listener, which may wait for a publish
        }
        LanyingException end = event.json == null ? null : feed.endsWith(event.name, event.json);
        if (event.json == null || end != null) {
            advance(event);
        } else if (!deliver(event, scope)) {
            return;
        }
        if (end != null) {
            throw end;
        }
        if (feed.isReady(event)) {
            ready.complete(null);
        }
    }

    private void advance(Event event) {
        if (event.id != null) {
            after = event.id;
        }
    }

    /** Returns false if the stream was paused or closed before the executor came to the event. */
    private boolean deliver(Event event, Scope scope) {
        if (event.name.isEmpty()) {
            transport.noteGiven(event.json);
        }
        AtomicBoolean isClaimed = new AtomicBoolean();
        CompletableFuture<Boolean> delivered = new CompletableFuture<>();
        try {
            streams.callbacks.execute(() -> {
                if (scope.isCancelled() || isClaimed.getAndSet(true)) {
                    return;
                }
                try {
                    feed.accept(event.name, event.json);
                    advance(event); // here, so that the executor's next task sees the new place
                    delivered.complete(true);
                } catch (Throwable error) {
                    delivered.completeExceptionally(new CompletionException(error));
                }
            });
            Thread.interrupted(); // a listener on this thread may have restored the flag, which would fail each read
            scope.await(delivered, Operation.FOREVER_MS);
            return isClaimed.getAndSet(true) && delivered.join();
        } catch (CompletionException | RejectedExecutionException error) {
            Throwable cause = error.getCause() == null ? error : error.getCause();
            throw new LanyingException("listener_failed", "the listener has failed: " + cause, true, 0, cause);
        }
    }
}
