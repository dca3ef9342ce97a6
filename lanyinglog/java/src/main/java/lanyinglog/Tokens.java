package lanyinglog;

import com.google.gson.JsonObject;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import okio.ByteString;
import org.jetbrains.annotations.Nullable;

/** Keeps the token. All requests share one call of the application's source, even when many are refused at once. */
final class Tokens {
    /** A source that takes longer is called again. */
    static final long FETCH_MS_MAX = 30_000;

    private final @Nullable Callable<String> source;
    private final Executor fetchers = Threads.pool(4, 1);
    private @Nullable CompletableFuture<String> current;
    private long askedAtMs;
    private boolean wasAsked;
    private boolean isFrozen;
    /** Whose the last token was. Null if that is unknown, or the source has changed its user while frozen. */
    private volatile @Nullable String user;

    Tokens(@Nullable Callable<String> source) {
        this.source = source;
    }

    boolean hasSource() {
        return source != null;
    }

    /** Null if it is frozen, and can't get a token of the same user. */
    synchronized @Nullable CompletableFuture<String> get() {
        if (current == null || current.isCompletedExceptionally()
                || !current.isDone() && Threads.nowMs() - askedAtMs >= FETCH_MS_MAX) {
            if (isFrozen && user == null) {
                return null;
            }
            wasAsked = true;
            askedAtMs = Threads.nowMs();
            current = Threads.submit(fetchers, isFrozen ? this::renew : this::fetch);
        }
        return current;
    }

    /** Takes only tokens of the present user from now on, because the source's may change once the client closes. */
    synchronized void freeze(boolean isNeeded) {
        if (isNeeded && hasSource() && !wasAsked) {
            get();
        }
        isFrozen = true;
    }

    private String fetch() {
        String token = callSource();
        user = userOf(token);
        return token;
    }

    private String renew() {
        String token = callSource();
        String expected = user;
        if (expected == null || !expected.equals(userOf(token))) {
            user = null;
            throw new LanyingException("bad_token", "the token source has returned a token of another user");
        }
        return token;
    }

    /** The issuer and the subject of a JWT, or null for any other text. */
    private static @Nullable String userOf(String token) {
        String[] parts = token.split("\\.");
        ByteString payload = parts.length == 3 ? ByteString.decodeBase64(parts[1]) : null;
        JsonObject claims = payload == null ? null : Json.parse(payload.utf8());
        return claims == null ? null : claims.get("iss") + " " + claims.get("sub");
    }

    private String callSource() {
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
