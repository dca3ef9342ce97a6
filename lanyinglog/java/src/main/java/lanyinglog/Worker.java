package lanyinglog;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Semaphore;
import java.util.logging.Level;
import org.jetbrains.annotations.Nullable;

/** A member of a consumer group. It fetches only as many jobs as it can start, and extends them while they run. */
public final class Worker implements AutoCloseable {
    private static final int CONCURRENCY_MAX = 1_000;
    /** A node that has frozen can be told only from an answer that is overdue. */
    private static final int POLL_S = 1;
    private static final int CONFLICTS_MAX = 50;
    private static final int REASON_CHARS_MAX = 250;

    private final Transport transport;
    private final String path;
    private final int concurrency;
    private final Handler handler;
    private final Semaphore free;
    private final Acknowledger acknowledger;
    private final CompletableFuture<@Nullable Void> ended = new CompletableFuture<>();
    private volatile boolean closed;

    /** Does a job, on a thread of the worker. It may run again for the same job, but only one result is stored. */
    public interface Handler {
        /** If it throws, the job is retried after the group's backoff. After a conflict, it is soon called again. */
        void handle(Job job, Transaction result) throws Exception;
    }

    Worker(Transport transport, String group, int concurrency, Handler handler) {
        if (concurrency < 1 || concurrency > CONCURRENCY_MAX) {
            throw new IllegalArgumentException("concurrency must be 1 to " + CONCURRENCY_MAX + ", not " + concurrency);
        }
        this.transport = transport;
        this.path = "/v1/groups/" + Names.segment(group);
        this.concurrency = concurrency;
        this.handler = handler;
        free = new Semaphore(concurrency);
        acknowledger = new Acknowledger(jobs -> transport.call(settlement(jobs, "ack", new JsonObject())));
    }

    /** Completes after {@link #close}, when no job is running. It fails if the group is removed or forbidden. */
    public CompletableFuture<@Nullable Void> ended() {
        return ended;
    }

    /** Starts no further job, and does not wait. Running jobs go on, and closing the client waits for them. */
    @Override
    public void close() {
        closed = true;
    }

    private boolean isClosed() {
        return closed || transport.shutdown.hasBegun();
    }

    Worker start(String filter, Map<String, String> options) {
        StringBuilder first = new StringBuilder("filter=" + Names.inUrl(filter));
        options.forEach((name, value) -> first.append("&" + Names.inUrl(name) + "=" + Names.inUrl(value)));
        String later = "wait=" + POLL_S + (options.containsKey("log") ? "&log=" + Names.inUrl(options.get("log")) : "");
        transport.shutdown.track(Shutdown.WORKERS, ended);
        Threads.SHARED.execute(() -> run(first.toString(), later));
        return this;
    }

    private void run(String first, String later) {
        LanyingException failure = null;
        try {
            // A filter creates the group, so repeating it would bring back a removed group with all its messages.
            for (String query = first; !isClosed(); query = later) {
                fetch(query);
            }
        } catch (Throwable error) {
            failure = LanyingException.of(error);
        }
        free.acquireUninterruptibly(concurrency);
        if (failure == null || isClosed()) {
            ended.complete(null);
        } else {
            Transport.LOG.log(Level.WARNING, "the worker of " + path + " has ended", failure);
            ended.completeExceptionally(failure);
        }
    }

    private void fetch(String query) {
        free.acquireUninterruptibly();
        int slots = 1 + free.drainPermits();
        try {
            Operation operation = Operation.persistent("POST", path + "/fetch?max=" + slots + "&" + query);
            operation.waitMs = 1_000 * POLL_S;
            operation.isWanted = () -> !isClosed();
            for (JsonObject fields : Json.list(transport.call(operation), "messages", JsonElement::getAsJsonObject)) {
                transport.noteGiven(fields);
                Threads.SHARED.execute(() -> supervise(new Job(fields)));
                slots--;
            }
        } finally {
            free.release(slots);
        }
    }

    private void supervise(Job job) {
        // A third of the ack timeout. If the node has not named it, it may be the shortest.
        long extendMs = Math.max(1, Json.number(job.fields, "ack_timeout_s")) * 1_000 / 3;
        CompletableFuture<JsonObject> settled = transport.shutdown.track(Shutdown.JOBS, Threads.submit(Threads.SHARED,
            () -> isClosed() ? transport.call(settlement(job, "release", new JsonObject())) : work(job)));
        try (Scope scope = transport.scope()) {
            boolean isOurs = true;
            while (isOurs && !scope.await(settled, extendMs) && !scope.isCancelled()) {
                isOurs = extend(job);
            }
            settled.join();
        } catch (CompletionException error) {
            Transport.LOG.warning("job " + job.seq() + " may be delivered again: " + error.getCause().getMessage());
        } finally {
            free.release();
        }
    }

    /** Each job has a request of its own, because one lost delivery would refuse the others too. */
    private boolean extend(Job job) {
        try {
            transport.call(settlement(job, "extend", new JsonObject()));
            return true;
        } catch (LanyingException error) {
            return !error.code().equals("lost");
        }
    }

    private JsonObject work(Job job) throws InterruptedException {
        String refusedIncrement = null;
        for (int conflicts = 0; true; conflicts++) {
            Transaction result = new Transaction();
            try {
                runHandler(job, result);
            } catch (Throwable error) {
                return giveUp(job, "fail", error.toString(), error);
            }
            if (result.rejection != null) {
                return giveUp(job, "reject", result.rejection, null);
            }
            try {
                return commit(job, result);
            } catch (Conflict conflict) {
                // Only the increment is compared, because the other results may have a time or a random id.
                boolean isSoldOut = conflict.increment != null && conflict.increment.equals(refusedIncrement);
                if (isSoldOut || conflicts >= CONFLICTS_MAX) {
                    return giveUp(job, "fail", conflict.getMessage(), null);
                }
                refusedIncrement = conflict.increment;
                Thread.sleep(Threads.backoffMs(conflicts) / 16);
            } catch (LanyingException error) {
                boolean isInvalid = error.code().matches("bad_(batch|topic|request)") && error.status != 408;
                if (!isInvalid && (error.status == 0 || error.status == 409 || Transport.isTemporary(error.status))) {
                    throw error;
                }
                return giveUp(job, isInvalid ? "reject" : "fail", error.getMessage(), null);
            }
        }
    }

    private void runHandler(Job job, Transaction result) throws Exception {
        try {
            handler.handle(job, result);
        } finally {
            Thread.interrupted(); // a handler may have restored the flag, which would fail the request for its outcome
        }
    }

    private JsonObject commit(Job job, Transaction result) {
        if (result.messages.size() == 0) { // conditions that guard no write are dropped, because a node refuses them
            acknowledger.acknowledge(job);
            return new JsonObject();
        }
        JsonObject writes = Json.of("messages", result.messages, "conditions", result.conditions);
        Operation operation = settlement(job, "ack", writes);
        if (operation.body.length > Writes.JSON_BYTES_MAX) {
            throw new LanyingException("bad_batch", "the job's results have more than 2 MiB as JSON");
        }
        transport.newStarts.await(transport.newStarts.of(result.messages), operation.deadlineMs);
        return transport.call(operation);
    }

    private JsonObject giveUp(Job job, String how, String reason, @Nullable Throwable cause) {
        // The cut may split a surrogate pair, whose half the encoding replaces.
        byte[] cut = reason.substring(0, Math.min(reason.length(), REASON_CHARS_MAX)).getBytes(StandardCharsets.UTF_8);
        String text = new String(cut, StandardCharsets.UTF_8);
        Transport.LOG.log(Level.WARNING, how + " job " + job.seq() + " of " + path + ": " + text, cause);
        return transport.call(settlement(job, how, Json.of("reason", text)));
    }

    private Operation settlement(Job job, String how, JsonObject body) {
        return settlement(Collections.singletonList(job), how, body);
    }

    private Operation settlement(List<Job> jobs, String how, JsonObject body) {
        JsonArray deliveries = new JsonArray();
        jobs.forEach(job -> deliveries.add(job.fields.get("delivery")));
        body.add(how, deliveries);
        return new Operation("POST", path + "/settle", transport.deadlineMs()).with(body);
    }
}
