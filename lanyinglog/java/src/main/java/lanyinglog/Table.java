package lanyinglog;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import org.jetbrains.annotations.Nullable;

/**
 * The newest value for each key. A read includes every write that was acknowledged to any client before it, and so
 * needs a leader. Those of {@link #causal} need none.
 */
public final class Table {
    private static final int PAGE_ROWS_MAX = 1_000;

    private final String name;
    private final Transport transport;
    private final Publisher publisher;
    private final Streams streams;
    private final boolean isLinearizable;
    /** The seq of the newest write through this object, which it shares with those that {@link #causal} returns. */
    private final AtomicLong writtenSeq;

    Table(String name, Publisher publisher, Streams streams) {
        this(name, publisher, streams, true, new AtomicLong());
    }

    private Table(String name, Publisher publisher, Streams streams, boolean isLinearizable, AtomicLong writtenSeq) {
        this.name = name;
        this.transport = streams.transport;
        this.publisher = publisher;
        this.streams = streams;
        this.isLinearizable = isLinearizable;
        this.writtenSeq = writtenSeq;
    }

    /**
     * Returns this table with gets and scans that need no leader. They include the acknowledged writes of this object
     * and of the returned one, but may lack the latest other writes.
     */
    public Table causal() {
        return new Table(name, publisher, streams, false, writtenSeq);
    }

    /** The row, or null if there is none. */
    public CompletableFuture<@Nullable Row> get(String key) {
        if (key.equals(".") || key.equals("..")) { // no path can have these
            return scan(key, null, 1)
                .thenApply(rows -> rows.isEmpty() || !rows.get(0).key().equals(key) ? null : rows.get(0));
        }
        return transport.async(deadlineMs -> {
            try {
                return new Row(transport.get(pathOf(key) + "?format=json&" + freshness(), deadlineMs));
            } catch (LanyingException error) {
                if (error.code().equals("no_row")) {
                    return null;
                }
                throw error;
            }
        });
    }

    /** Sets a row to a text, which must not be empty. It is ordered and retried like a publish. */
    public CompletableFuture<Ack> put(String key, String value) {
        return commit(new Batch(publisher).put(name, key, value));
    }

    /** Sets a row to at least one byte. */
    public CompletableFuture<Ack> put(String key, byte[] value) {
        return commit(new Batch(publisher).put(name, key, value));
    }

    /**
     * Adds to the whole number in a row, and yields the sum that this call made. A missing row counts as 0. It fails
     * with {@code sum_unknown} if it has added, but can't read the sum. It is ordered and retried like a publish.
     */
    public CompletableFuture<Long> increment(String key, long by) {
        return withSum(key, new Batch(publisher).increment(name, key, by));
    }

    /** Adds, and yields the sum. If that would be below {@code min}, it fails with {@link Conflict} instead. */
    public CompletableFuture<Long> increment(String key, long by, long min) {
        return withSum(key, new Batch(publisher).increment(name, key, by, min));
    }

    /** The path comes first, so that a key which no path can have fails the call before it adds. */
    private CompletableFuture<Long> withSum(String key, Batch increment) {
        return CompletableFuture.completedFuture(key).thenApply(this::pathOf)
            .thenCompose(path -> commit(increment).thenCompose(ack -> readSum(path, ack)));
    }

    /** The log has the increment as a put of its sum. After any other code of failure, a caller might add again. */
    private CompletableFuture<Long> readSum(String path, Ack ack) {
        return transport.async(deadlineMs -> {
            Row put = new Row(transport.get(path + "?format=json&put_seq=" + ack.seq(), deadlineMs));
            if (put.timestamp() != ack.timestamp()) {
                throw new LanyingException("rewound", "a restore has replaced its message");
            }
            return Long.parseLong(put.text());
        }).exceptionally(error -> {
            String message = "the increment is stored, but its sum is unknown: " + error.getMessage();
            throw new LanyingException("sum_unknown", message, false, 0, error);
        });
    }

    /** Deletes a row, if it exists. */
    public CompletableFuture<Ack> delete(String key) {
        return commit(new Batch(publisher).delete(name, key));
    }

    /** Stores a write, and records its seq before the caller learns of it. {@code thenApply} would wrap its errors. */
    private CompletableFuture<Ack> commit(Batch write) {
        CompletableFuture<Ack> recorded = new CompletableFuture<>();
        write.commit().whenComplete((ack, error) -> {
            if (error == null) {
                writtenSeq.accumulateAndGet(ack.seq(), Math::max);
                recorded.complete(ack);
            } else {
                recorded.completeExceptionally(error);
            }
        });
        return recorded;
    }

    /**
     * The rows whose keys begin with the prefix, sorted by key, all as of one seq. It fails with {@code too_large}
     * beyond 32 MiB, and with {@code trimmed} if retention or a restore removes changes that were made during the scan.
     * {@link #page} has neither limit.
     */
    public CompletableFuture<List<Row>> scan(String prefix) {
        return scan(prefix, null, Integer.MAX_VALUE);
    }

    /** Up to {@code limit} of those rows, after a key, all as of one seq. */
    public CompletableFuture<List<Row>> scan(String prefix, @Nullable String after, int limit) {
        return transport.async(deadlineMs -> {
            RowPage first = readPage(prefix, after, Math.min(limit, PAGE_ROWS_MAX), deadlineMs);
            List<Row> rows = new ArrayList<>(first.rows());
            if (first.after() == null || rows.size() >= limit) {
                return rows;
            }
            String watch = "/v1/watch/" + selection("min_seq=" + first.seq(), prefix);
            return new SnapshotRead(transport, watch, after, limit, deadlineMs).rows();
        });
    }

    /**
     * Up to {@code limit} rows, 1,000 at most, whose keys begin with the prefix and come after a key. Unless the page's
     * {@link RowPage#after} is null, pass that for the next page, which may be as of a later seq.
     */
    public CompletableFuture<RowPage> page(String prefix, @Nullable String after, int limit) {
        return transport.async(deadlineMs -> readPage(prefix, after, limit, deadlineMs));
    }

    private RowPage readPage(String prefix, @Nullable String after, int limit, long deadlineMs) {
        String target = "/v1/tables/" + selection(freshness(), prefix) + "&count=" + limit;
        if (after != null) {
            target += "&after=" + Names.inUrl(after);
        }
        return new RowPage(transport.get(target, deadlineMs));
    }

    /**
     * Yields every current row, and then each change. {@code onReset} must forget all rows. It is called first, and
     * again if retention or a restore makes the watch start over.
     */
    public Subscription watch(String prefix, Runnable onReset, Consumer<Row> listener) {
        Client.checked(onReset);
        Client.checked(listener);
        return streams.open("/v1/watch/" + selection("linearizable=true", prefix), (event, json) -> {
            if (event.equals("reset")) {
                onReset.run();
            } else if (event.isEmpty()) {
                listener.accept(new Row(json));
            }
        });
    }

    private String pathOf(String key) {
        return "/v1/tables/" + Names.segment(name) + "/" + Names.segment(key);
    }

    /** The parameters that say which writes a get or a scan must include. */
    private String freshness() {
        if (isLinearizable) {
            return "linearizable=true";
        }
        return "linearizable=false&min_seq=" + writtenSeq.get();
    }

    private String selection(String freshness, String prefix) {
        return Names.segment(name) + "?" + freshness + (prefix.isEmpty() ? "" : "&prefix=" + Names.inUrl(prefix));
    }
}
