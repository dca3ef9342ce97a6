package lanyinglog;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import org.jetbrains.annotations.Nullable;

/** Keeps the token. All requests share one call of the application's source, also when many are refused at once. */
final class Tokens {
    /** A source that takes longer is called again. */
    static final long FETCH_MS_MAX = 30_000;

    private final @Nullable Callable<String> source;
    private final Executor fetchers = Threads.pool(4, 1);
    private @Nullable CompletableFuture<String> current;
    private long askedAtMs;
    private boolean wasAsked;
    private boolean isFrozen;

    Tokens(@Nullable Callable<String> source) {
        this.source = source;
    }

    boolean hasSource() {
        return source != null;
    }

    /** Null if it is frozen without a token. */
    synchronized @Nullable CompletableFuture<String> get() {
        if (current == null || current.isCompletedExceptionally()
                || !current.isDone() && Threads.nowMs() - askedAtMs >= FETCH_MS_MAX) {
            if (isFrozen) {
                return null;
            }
            wasAsked = true;
            askedAtMs = Threads.nowMs();
            current = Threads.submit(fetchers, this::fetch);
        }
        return current;
    }

    /** Stops calling the source, whose user may change once the client is being closed. */
    synchronized void freeze(boolean isNeeded) {
        if (isNeeded && hasSource() && !wasAsked) {
            get();
        }
        isFrozen = true;
    }

    private String fetch() {
        String token;
        try {
            token = source.call();
        } catch (Exception error) {
            throw new LanyingException("bad_token", "the token source has failed: " + error, true, 0, error);
        }
        if (token == null || !token.trim().matches("[!-~]+")) {
            throw new LanyingException("bad_token", "the token source has returned something that is no token");
        }
        return token.trim();
    }

    /** Drops a token, unless it has been replaced already. */
    synchronized void refused(@Nullable CompletableFuture<String> token) {
        if (current == token) {
            current = null;
        }
    }

    /** Returns the token that it had. */
    synchronized @Nullable String forget() {
        String token = current == null || current.isCompletedExceptionally() ? null : current.getNow(null);
        current = null;
        return token;
    }
}
