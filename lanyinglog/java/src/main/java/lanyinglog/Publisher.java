package lanyinglog;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import okio.Buffer;
import org.jetbrains.annotations.Nullable;

/**
 * Stores batches once, in the order of their calls.
 *
 * <p>One request is in flight, and what queues behind it is merged into the next. A retry has the same number or key,
 * and the same bytes. A merged request that is refused is split. If an attempt of it had no answer, its calls get its
 * number until one is stored, so the log stores either it or them.
 */
final class Publisher {
    private static final int QUEUED_BYTES_MAX = 32 << 20;
    private static final int BYTES_PER_CALL = 200;
    /** A batch may change its topic 1,023 times. */
    private static final int MERGED_MESSAGES_MAX = 1_000;
    private static final int MERGED_BYTES_MIN = 8 << 10;
    private static final int MERGED_BYTES_MAX = 128 << 10;
    private static final long QUICK_MS = 2_000;

    private final Transport transport;
    private final Producer producer;
    private final Deque<Pending> queue = new ArrayDeque<>();
    private final Semaphore room = new Semaphore(QUEUED_BYTES_MAX);
    private boolean isSending;
    /** It follows the link's speed, so that a phone's request ends long before its timeout. */
    private int mergedBytes = MERGED_BYTES_MIN;

    private static final class Pending {
        final CompletableFuture<Ack> future = new CompletableFuture<>();
        final byte[] messages;
        final byte[] conditions;
        final boolean mayBeRefused;
        final int count;
        final int notifications;
        final @Nullable String key;
        final long deadlineMs;
        /** Completes when the subscriptions that must get its messages have started. */
        final CompletableFuture<?> started;

        Pending(Batch batch, @Nullable String key, long deadlineMs, CompletableFuture<?> started) {
            messages = withoutBrackets(batch.messages);
            conditions = withoutBrackets(batch.conditions);
            mayBeRefused = conditions.length > 0 || batch.increments > 0;
            count = batch.messages.size();
            notifications = batch.notifications;
            this.key = key == null ? null : Names.inHeader(key);
            this.deadlineMs = deadlineMs;
            this.started = started;
        }

        static byte[] withoutBrackets(JsonArray array) {
            String text = array.toString();
            return Names.utf8(text.substring(1, text.length() - 1));
        }

        int size() {
            return BYTES_PER_CALL + messages.length + conditions.length;
        }

        boolean canMerge() {
            return key == null && !mayBeRefused && started.isDone() && deadlineMs > Threads.nowMs();
        }
    }

    Publisher(Transport transport) {
        this.transport = transport;
        producer = new Producer(transport);
    }

    CompletableFuture<Ack> add(Batch batch, @Nullable String key) {
        try {
            return enqueue(new Pending(batch, key, transport.deadlineMs(), transport.newStarts.of(batch.messages)));
        } catch (LanyingException error) {
            CompletableFuture<Ack> failed = new CompletableFuture<>();
            failed.completeExceptionally(error);
            return failed;
        }
    }

    private synchronized CompletableFuture<Ack> enqueue(Pending call) {
        // A node closes the connection while too large a body is sent, which would leave the outcome unknown.
        if (call.count == 0 || call.size() > Writes.JSON_BYTES_MAX) {
            throw new LanyingException("bad_batch", "a batch needs at least one message, and at most 2 MiB as JSON");
        }
        if ("".equals(call.key)) {
            throw new LanyingException("bad_request", "the idempotency key is empty");
        }
        if (!room.tryAcquire(call.size())) {
            throw new LanyingException("busy", "32 MiB of publishes are waiting: let some finish");
        }
        if (!transport.shutdown.admit(call.future)) {
            room.release(call.size());
            return call.future;
        }
        queue.add(call);
        if (!isSending) {
            isSending = true;
            Threads.SHARED.execute(() -> {
                for (List<Pending> calls = take(); !calls.isEmpty(); calls = take()) {
                    send(calls);
                }
            });
        }
        return call.future;
    }

    private synchronized List<Pending> take() {
        List<Pending> calls = new ArrayList<>();
        int count = 0;
        int bytes = 0;
        for (Pending next = queue.peek(); next != null; next = queue.peek()) {
            count += next.count;
            bytes += next.messages.length;
            boolean fits = count <= MERGED_MESSAGES_MAX && bytes <= mergedBytes;
            if (!calls.isEmpty() && !(fits && next.canMerge() && calls.get(0).canMerge())) {
                break;
            }
            calls.add(queue.remove());
        }
        isSending = !calls.isEmpty();
        return calls;
    }

    private void send(List<Pending> calls) {
        LanyingException failure = store(calls);
        if (failure == null) {
            return;
        }
        boolean concernsAll = failure.status == 401 || calls.get(calls.size() - 1).deadlineMs <= Threads.nowMs();
        boolean canSplit = calls.size() > 1 && !concernsAll
            && (failure.isDefinite() || failure.status / 100 == 4);
        boolean isInDoubt = !failure.isDefinite();
        for (Pending call : calls) {
            LanyingException own = canSplit ? store(Collections.singletonList(call)) : failure;
            if (own == null) {
                isInDoubt = false; // it has taken the merged request's number
            } else if (isInDoubt) {
                canSplit &= own.isDefinite() && own.status != 409; // 409: the merged request has that number
                finish(call, () -> call.future.completeExceptionally(failure));
            } else {
                if (!own.isDefinite()) {
                    producer.restart();
                }
                finish(call, () -> call.future.completeExceptionally(own));
            }
        }
        if (isInDoubt && calls.get(0).key == null) {
            producer.restart();
        }
    }

    /** Completes the calls, or else returns why they are not stored. */
    private @Nullable LanyingException store(List<Pending> calls) {
        Pending last = calls.get(calls.size() - 1);
        try {
            transport.newStarts.await(last.started, last.deadlineMs); // a call that has to wait is not merged
            long beganMs = Threads.nowMs();
            Buffer body = new Buffer().writeUtf8("{\"messages\":[");
            calls.forEach(call -> body.write(call.messages).writeUtf8(call == last ? "]" : ","));
            Operation keyed = new Operation("POST", "/v1/messages", last.deadlineMs);
            keyed.body = body.writeUtf8(",\"conditions\":[").write(last.conditions).writeUtf8("]}").readByteArray();
            JsonObject stored = last.key == null ? producer.store(keyed.body, last.deadlineMs)
                : transport.call(
                    keyed.header("Idempotency-Key", last.key).header("Lanyinglog-Key-Encoding", "percent"));
            // A small request is quick on any link, so only its rate shows that the link has slowed.
            long quickBytes = keyed.body.length * QUICK_MS / Math.max(1, Threads.nowMs() - beganMs);
            int grown = Math.min(MERGED_BYTES_MAX, Math.max(mergedBytes, 2 * keyed.body.length));
            mergedBytes = (int) Math.max(MERGED_BYTES_MIN, Math.min(grown, quickBytes));
            Deque<Ack> acks = acks(calls, stored);
            for (Pending call : calls) {
                Ack ack = acks.remove();
                finish(call, () -> call.future.complete(ack));
            }
            return null;
        } catch (Throwable error) {
            mergedBytes = MERGED_BYTES_MIN;
            return LanyingException.of(error);
        }
    }

    private static Deque<Ack> acks(List<Pending> calls, JsonObject stored) {
        Deque<Ack> acks = new ArrayDeque<>();
        List<String> ids = Json.list(stored, "notifications", JsonElement::getAsString);
        int offset = 0;
        int notified = 0;
        for (Pending call : calls) {
            acks.add(new Ack(stored, offset, ids.subList(notified, notified + call.notifications)));
            offset += call.count;
            notified += call.notifications;
        }
        if (offset != Json.number(stored, "acknowledged")) {
            throw new LanyingException("protocol", "the response does not acknowledge the messages", false, 0, null);
        }
        return acks;
    }

    /** Each call has its own task, because its continuation may wait for any other. Room limits their number. */
    private void finish(Pending call, Runnable complete) {
        transport.completers.execute(() -> {
            room.release(call.size());
            complete.run();
        });
    }
}
