package lanyinglog;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Consumer;

/**
 * Acknowledges a worker's jobs that have no results.
 *
 * <p>One request is in flight, and the jobs that finish meanwhile share the next. The worker's concurrency limits their
 * number. A node refuses a whole request for one delivery that is lost, so each job then sends its own.
 */
final class Acknowledger {
    private final Consumer<List<Job>> send;
    private Request next = new Request();
    private boolean isSending;

    private static final class Request {
        final List<Job> jobs = new ArrayList<>();
        final CompletableFuture<Boolean> isStored = new CompletableFuture<>();
    }

    /** {@code send} acknowledges jobs in one request, or throws. */
    Acknowledger(Consumer<List<Job>> send) {
        this.send = send;
    }

    /** Returns when the acknowledgement is stored. Throws {@link LanyingException}. */
    void acknowledge(Job job) {
        boolean isStored;
        try {
            isStored = enqueue(job).join();
        } catch (CompletionException error) {
            throw LanyingException.of(error.getCause());
        }
        if (!isStored) {
            send.accept(Collections.singletonList(job));
        }
    }

    private synchronized CompletableFuture<Boolean> enqueue(Job job) {
        next.jobs.add(job);
        if (!isSending) {
            isSending = true;
            Threads.SHARED.execute(() -> {
                for (Request request = take(); !request.jobs.isEmpty(); request = take()) {
                    store(request);
                }
            });
        }
        return next.isStored;
    }

    private synchronized Request take() {
        Request taken = next;
        next = new Request();
        isSending = !taken.jobs.isEmpty();
        return taken;
    }

    private void store(Request request) {
        try {
            send.accept(request.jobs);
            request.isStored.complete(true);
        } catch (Throwable error) {
            LanyingException failure = LanyingException.of(error);
            boolean mayConcernOne = request.jobs.size() > 1 && failure.status / 100 == 4;
            if (mayConcernOne) {
                request.isStored.complete(false);
            } else {
                request.isStored.completeExceptionally(failure);
            }
        }
    }
}
