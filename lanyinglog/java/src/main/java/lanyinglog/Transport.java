package lanyinglog;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.Socket;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.StringJoiner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;
import java.util.logging.Level;
import java.util.logging.Logger;
import okhttp3.Authenticator;
import okhttp3.Call;
import okhttp3.Dispatcher;
import okhttp3.Interceptor;
import okhttp3.OkHttpClient;
import okhttp3.Protocol;
import okhttp3.Request;
import okhttp3.Response;
import okio.BufferedSource;
import org.jetbrains.annotations.Nullable;

/** The one retry loop. It sends an operation to one server after another, and blocks a thread of the library. */
final class Transport {
    static final Logger LOG = Logger.getLogger("lanyinglog");
    static final int RESPONSE_BYTES_MAX = 32 << 20;
    static final int CALLS_AT_ONCE = 16;
    private static final int SMALL_BYTES_MAX = 8 << 10;
    /** A node that lags may not know a new key or group yet, so such a refusal is believed only when it repeats. */
    private static final int DOUBTS_MAX = 3;

    final Tokens tokens;
    final long timeoutMs;
    final Executor completers = Threads.completers();
    final Shutdown shutdown = new Shutdown();
    final NewStarts newStarts = new NewStarts(this);
    /** Called when the client leaves a server that has gone silent. */
    volatile Runnable onSilence = () -> { };
    private final Servers servers;
    private final OkHttpClient http;
    private final AtomicBoolean isFailing = new AtomicBoolean();
    private final Set<Scope> scopes = Collections.newSetFromMap(new ConcurrentHashMap<>());
    private final Executor callers = Threads.pool(CALLS_AT_ONCE, Threads.WAITING_MAX);
    /** A call keeps its permit until it completes, so that slow continuations let no queue grow. */
    private final Semaphore room = new Semaphore(Threads.WAITING_MAX);
    /** By log, the newest seq that the application has been given. */
    private final Map<String, Long> given = new ConcurrentHashMap<>();
    private volatile boolean closed;

    /** Takes over a successful response. After an IOException, the operation is repeated. */
    interface Reader<T> {
        T read(Response response) throws IOException;
    }

    Transport(Servers servers, OkHttpClient base, Tokens tokens, long timeoutMs) {
        this.servers = servers;
        this.tokens = tokens;
        this.timeoutMs = timeoutMs;
        // With HTTP/2, a stream whose listener is slow would be buffered, and could hold up the others.
        http = base.newBuilder().protocols(Collections.singletonList(Protocol.HTTP_1_1))
            .dispatcher(new Dispatcher()).cache(null).authenticator(Authenticator.NONE).followRedirects(false)
            .callTimeout(0, TimeUnit.SECONDS).build();
    }

    long deadlineMs() {
        return Threads.nowMs() + timeoutMs;
    }

    /** Runs a task in the background. It gets its deadline, which includes the wait for a thread. */
    <T> CompletableFuture<T> async(Function<Long, T> task) {
        long deadlineMs = deadlineMs();
        CompletableFuture<T> call = new CompletableFuture<>();
        if (!shutdown.admit(call)) {
            return call;
        }
        if (!room.tryAcquire()) {
            call.completeExceptionally(Threads.busy());
            return call;
        }
        Threads.submit(callers, () -> task.apply(deadlineMs)).whenComplete((result, error) -> completers.execute(() -> {
            room.release();
            if (error == null) {
                call.complete(result);
            } else {
                call.completeExceptionally(error);
            }
        }));
        return call;
    }

    JsonObject get(String target, long deadlineMs) {
        return call(new Operation("GET", target, deadlineMs));
    }

    /** Call it before the application gets a job, a message or a row. */
    void noteGiven(JsonObject fields) {
        long seq = Json.number(fields, "seq");
        if (seq > 0) {
            given.merge(Json.log(fields), seq, Math::max);
        }
    }

    /** A read that includes what the application has been given, even at another server. */
    JsonObject getWithGiven(String target, long deadlineMs) {
        Operation operation = new Operation("GET", target, deadlineMs);
        StringJoiner positions = new StringJoiner(",");
        given.forEach((log, seq) -> positions.add(log + ":" + seq));
        if (positions.length() > 0) {
            operation.header("Lanyinglog-Seen", positions.toString());
        }
        return call(operation);
    }

    /** The rows of a route that has pages. */
    List<JsonObject> rows(String target, @Nullable String start, int limit, long deadlineMs) {
        List<JsonObject> rows = new ArrayList<>();
        String after = start;
        long size = 0;
        do {
            String count = "count=" + Math.min(1_000, limit - rows.size());
            JsonObject page = get(target + count + (after == null ? "" : "&after=" + Names.inUrl(after)), deadlineMs);
            size += page.toString().length();
            if (size > RESPONSE_BYTES_MAX) {
                throw new LanyingException("too_large", "the rows have more than 32 MiB: scan them with a limit");
            }
            rows.addAll(Json.list(page, "rows", JsonElement::getAsJsonObject));
            after = Json.optional(page, "after");
        } while (after != null && rows.size() < limit);
        return rows;
    }

    JsonObject call(Operation operation) {
        try (Scope scope = scope()) {
            return send(operation, scope, response -> {
                JsonObject answer = jsonOf(response);
                if (answer == null) {
                    throw new IOException("the response is no JSON object of at most 32 MiB");
                }
                return answer;
            });
        }
    }

    <T> T send(Operation operation, Scope scope, Reader<T> reader) {
        LanyingException failure = operation.failure("not_sent", "the call has timed out behind earlier ones", null);
        for (int failures = 0, doubts = 0; true; failures++) {
            if (scope.isCancelled() || !operation.isWanted.getAsBoolean()) {
                throw operation.failure("closed", "the call was ended by close() or signOut()", null);
            }
            if (operation.leftMs() <= 0) {
                throw failure;
            }
            long pauseMs = Threads.backoffMs(failures / servers.count());
            AtomicBoolean isSent = new AtomicBoolean();
            operation.choice = servers.current();
            try {
                Response response = attempt(operation, scope, isSent);
                if (response.isSuccessful()) {
                    T result = reader.read(response);
                    isFailing.set(false);
                    return result;
                }
                failure = refusal(operation, response);
                boolean needsToken = response.code() == 401 && operation.token != null;
                if (needsToken) {
                    tokens.refused(operation.token);
                }
                doubts = needsToken || failure.code().equals("unknown_group") ? doubts + 1 : 0;
                boolean isOutlasted = operation.isPersistent && (needsToken || failure.status == 0);
                if (!isTemporary(response.code()) && !isOutlasted && (doubts == 0 || doubts > DOUBTS_MAX)) {
                    throw failure;
                }
                if (response.code() != 429 && doubts != 1) {
                    servers.leave(operation.choice, false, false);
                }
                String retryAfter = response.header("Retry-After", "");
                pauseMs += retryAfter.matches("[0-9]{1,4}") ? 1_000 * Long.parseLong(retryAfter) : 0;
            } catch (CompletionException error) {
                failure = operation.failure("bad_token", error.getCause().getMessage(), error.getCause());
            } catch (IOException error) {
                operation.isDefinite &= operation.isRead() || !isSent.get();
                if (scope.isCancelled()) {
                    continue;
                }
                failure = broken(operation, error);
            }
            if (!operation.isDefinite && !operation.isIdempotent) {
                throw failure;
            }
            boolean isNews = doubts != 1 && !isFailing.getAndSet(true);
            LOG.log(isNews ? Level.INFO : Level.FINE, "retrying after: {0}", failure.getMessage());
            operation.onRetry.accept(failure);
            scope.sleep(Math.min(pauseMs, operation.leftMs()));
        }
    }

    /** A full disk or table, 507, is not waited for: it would hold up the deletes that make room. */
    static boolean isTemporary(int status) {
        return status == 408 || status == 429 || status >= 500 && status != 507;
    }

    /** Throws CompletionException if there is no token. */
    private Response attempt(Operation operation, Scope scope, AtomicBoolean isSent) throws IOException {
        Request.Builder request = new Request.Builder().url(servers.url(operation.choice) + operation.target)
            .method(operation.method, operation.requestBody())
            .header("Lanyinglog-Affinity", Long.toString(operation.choice.affinity));
        operation.headers.forEach(request::header);
        if (tokens.hasSource() && !operation.headers.containsKey("Authorization")) {
            operation.token = tokens.get();
            if (operation.token == null) {
                if (!operation.isPersistent) {
                    shutdown.noteLackOfToken();
                }
                throw operation.failure("closed", "the client is closing, and gets no token of the same user", null);
            }
            if (!scope.await(operation.token, Math.min(Tokens.FETCH_MS_MAX, operation.leftMs()))) {
                throw new CompletionException(new IOException("the token source has not returned in time"));
            }
            request.header("Authorization", "Bearer " + operation.token.join());
        }
        long silenceMs = silenceMs(operation);
        long answerMs = Math.min(operation.waitMs + silenceMs, Integer.MAX_VALUE);
        Call call = http.newBuilder().connectionPool(operation.choice.pool)
            .connectTimeout(silenceMs, TimeUnit.MILLISECONDS)
            .readTimeout(answerMs, TimeUnit.MILLISECONDS).writeTimeout(answerMs, TimeUnit.MILLISECONDS)
            .addNetworkInterceptor(chain -> exchange(chain, operation, isSent)).build().newCall(request.build());
        call.timeout().timeout(Math.max(1, operation.leftMs()), TimeUnit.MILLISECONDS);
        scope.attach(call);
        return call.execute();
    }

    /** Runs after all interceptors of the application. */
    private Response exchange(Interceptor.Chain chain, Operation operation, AtomicBoolean isSent) throws IOException {
        Socket socket = chain.connection().socket();
        socket.setTcpNoDelay(true); // or the end of a body waits up to 40 ms for the server's delayed ACK
        if (isSent.getAndSet(true)) { // an interceptor repeats the request
            operation.isDefinite &= operation.isRead();
        }
        Request.Builder request = chain.request().newBuilder();
        operation.headers.forEach(request::header); // an interceptor may have replaced a device's secret
        long beganMs = Threads.nowMs();
        Response response = chain.proceed(request.build());
        if (operation.waitMs == 0) {
            servers.noteExchange(operation.body.length, Threads.nowMs() - beganMs);
        }
        response.body().source().timeout().clearTimeout(); // which leaves the socket's, for a stream to change
        socket.setSoTimeout(chain.readTimeoutMillis());
        operation.socket = socket;
        return response;
    }

    /** It doubles, because the link or the cluster may only be slow. A small request first tries three servers. */
    long silenceMs(Operation operation) {
        int doublings = operation.silences - (operation.body.length > SMALL_BYTES_MAX ? 0 : 2);
        return servers.silenceMs(operation.body.length) << Math.max(0, Math.min(doublings, 3));
    }

    /** Leaves the server, and all idle connections, after one has failed. */
    LanyingException broken(Operation operation, IOException error) {
        boolean isSilent = error instanceof InterruptedIOException;
        operation.silences += isSilent ? 1 : 0;
        if (servers.leave(operation.choice, true, isSilent) && isSilent) {
            onSilence.run();
        }
        return operation.failure("unavailable", servers.url(operation.choice) + ": " + error, error);
    }

    private LanyingException refusal(Operation operation, Response response) throws IOException {
        JsonObject problem = jsonOf(response);
        int status = response.code();
        if (problem == null || !problem.has("outcome")) {
            operation.isDefinite &= operation.isRead() || status < 500 && status != 408;
            String message = servers.url(operation.choice) + ": status " + status + " from a proxy or another server";
            return operation.failure(isTemporary(status) ? "unavailable" : "protocol", message, null);
        }
        operation.isDefinite &= operation.isRead() || Json.text(problem, "outcome").equals("definite");
        String code = Json.text(problem, "error");
        String message = Json.text(problem, "detail");
        return code.equals("conflict") ? new Conflict(message, operation.isDefinite, problem)
            : new LanyingException(code, message, operation.isDefinite, status, null);
    }

    private static @Nullable JsonObject jsonOf(Response response) throws IOException {
        try (BufferedSource source = response.body().source()) {
            return source.request(RESPONSE_BYTES_MAX + 1L) ? null : Json.parse(source.readUtf8());
        }
    }

    /** A scope that closing the client cancels. */
    Scope scope() {
        Scope scope = new Scope(scopes);
        if (closed) {
            scope.cancel();
        }
        return scope;
    }

    void retryNow() {
        scopes.forEach(Scope::wake);
    }

    /** Lets what was begun finish, and then ends all that is left. */
    void close(long graceMs) {
        retryNow();
        LanyingException left = shutdown.drain(scope(), graceMs);
        closed = true;
        scopes.forEach(Scope::cancel);
        servers.closeConnections();
        if (left == null) {
            shutdown.closed.complete(null);
        } else {
            LOG.warning(left.getMessage());
            shutdown.closed.completeExceptionally(left);
        }
    }
}
