package lanyinglog;

import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.jetbrains.annotations.Nullable;

/** What a client has begun. Closing waits for that, lets nothing else begin, and reports what is left. */
final class Shutdown {
    static final String CALLS = "calls";
    static final String JOBS = "jobs";
    static final String WORKERS = "workers";

    final CompletableFuture<@Nullable Void> closed = new CompletableFuture<>();
    private final Map<CompletableFuture<?>, String> begun = new ConcurrentHashMap<>();
    private volatile boolean hasBegun;
    private volatile boolean lacksToken;

    boolean hasBegun() {
        return hasBegun;
    }

    /** Returns whether this is the first call. */
    synchronized boolean begin() {
        boolean isFirst = !hasBegun;
        hasBegun = true;
        return isFirst;
    }

    void noteLackOfToken() {
        lacksToken = true;
    }

    boolean isIdle() {
        return begun.isEmpty();
    }

    <T> CompletableFuture<T> track(String kind, CompletableFuture<T> work) {
        begun.put(work, kind);
        work.whenComplete((result, error) -> begun.remove(work));
        return work;
    }

    /** Tracks a call, or fails it and returns false. A running job may need further calls to finish. */
    boolean admit(CompletableFuture<?> call) {
        track(CALLS, call); // first, so that closing can't overlook it
        if (hasBegun && (closed.isDone() || !Threads.isOurs() || !begun.containsValue(JOBS))) {
            call.completeExceptionally(new LanyingException("closed", "the client is closed"));
        }
        return !call.isDone();
    }

    /** Waits for what was begun, until the scope is cancelled or the time is over. Null if nothing is left. */
    @Nullable LanyingException drain(Scope scope, long timeoutMs) {
        long deadlineMs = Threads.nowMs() + timeoutMs;
        for (CompletableFuture<?> work : begun.keySet()) {
            scope.await(work, deadlineMs - Threads.nowMs());
        }
        Map<String, Integer> left = new TreeMap<>();
        begun.forEach((work, kind) -> {
            if (!scope.await(work, deadlineMs - Threads.nowMs())) { // a job may have begun it meanwhile
                left.merge(kind, 1, Integer::sum);
            }
        });
        String why = left.isEmpty() ? "close() has cut off calls for which there was no token of the same user"
            : "close() has given up after " + timeoutMs + " ms on " + left;
        return left.isEmpty() && !lacksToken ? null : new LanyingException("closed", why, false, 0, null);
    }
}
