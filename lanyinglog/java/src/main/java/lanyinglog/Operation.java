package lanyinglog;

import com.google.gson.JsonObject;
import java.io.IOException;
import java.net.Socket;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import okhttp3.MediaType;
import okhttp3.RequestBody;
import okio.BufferedSink;
import org.jetbrains.annotations.Nullable;

/** A request, the rules for repeating it, and what its attempts have shown so far. One thread uses it. */
final class Operation {
    /** Ten years, to which a clock's value can still be added. */
    static final long FOREVER_MS = TimeUnit.DAYS.toMillis(3_650);

    final String method;
    final String target;
    final Map<String, String> headers = new HashMap<>();
    final long deadlineMs;
    byte[] body = {};
    /** How long a healthy node may take on purpose, as for a long poll. */
    long waitMs;
    boolean isIdempotent = true;
    /** A stream or a worker also outlasts refused tokens, and whatever a proxy answers. */
    boolean isPersistent;
    /** Asked before each attempt. */
    BooleanSupplier isWanted = () -> true;
    Consumer<LanyingException> onRetry = failure -> { };

    /** Once false it stays so: an attempt without an answer may take effect after a later one was refused. */
    boolean isDefinite = true;
    /** How many attempts have met silence. */
    int silences;
    Servers.Choice choice;
    /** That of the response, unless an interceptor has made it up. */
    @Nullable Socket socket;
    @Nullable CompletableFuture<String> token;

    Operation(String method, String target, long deadlineMs) {
        this.method = method;
        this.target = target;
        this.deadlineMs = deadlineMs;
    }

    static Operation persistent(String method, String target) {
        Operation operation = new Operation(method, target, Threads.nowMs() + FOREVER_MS);
        operation.isPersistent = true;
        return operation;
    }

    Operation with(JsonObject json) {
        body = Names.utf8(json.toString());
        return this;
    }

    Operation header(String name, String value) {
        headers.put(name, value);
        return this;
    }

    boolean isRead() {
        return method.equals("GET");
    }

    long leftMs() {
        return deadlineMs - Threads.nowMs();
    }

    LanyingException failure(String code, String message, @Nullable Throwable cause) {
        return new LanyingException(code, message, isDefinite, 0, cause);
    }

    @Nullable RequestBody requestBody() {
        return isRead() ? null : new RequestBody() {
            @Override
            public MediaType contentType() {
                return MediaType.get("application/json");
            }

            @Override
            public long contentLength() {
                return body.length;
            }

            @Override
            public void writeTo(BufferedSink sink) throws IOException {
                sink.write(body);
            }

            /** Otherwise OkHttp repeats a request by itself, and hides that the first may have taken effect. */
            @Override
            public boolean isOneShot() {
                return true;
            }
        };
    }
}
