package lanyinglog;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import okhttp3.Response;
import okio.BufferedSource;
import okio.ByteString;
import org.jetbrains.annotations.Nullable;

/**
 * Reads rows that need several pages as of one seq, from the first phase of a watch.
 *
 * <p>Before each page, a watch sends the changes that bring the earlier rows up to that page's seq. So the rows are of
 * one seq after each row of a page, and at the event {@code current}. If the connection breaks, the read begins again,
 * until the call's timeout.
 */
final class SnapshotRead {
    /** It counts the rows as JSON. */
    static final int BYTES_MAX = 32 << 20;

    private final Transport transport;
    private final String target;
    private final @Nullable String after;
    private final int limit;
    private final long deadlineMs;

    /** A read of up to {@code limit} rows of the watch {@code target}, after a key. */
    SnapshotRead(Transport transport, String target, @Nullable String after, int limit, long deadlineMs) {
        this.transport = transport;
        this.target = target;
        this.after = "".equals(after) ? null : after;
        this.limit = limit;
        this.deadlineMs = deadlineMs;
    }

    List<Row> rows() {
        if (after == null) {
            return watch(null, this::readRows);
        }
        // A watch resumes after a key, but that takes a position with the log's era, which only a watch names.
        String position = watch(null, SnapshotRead::readFirstId);
        String key = ByteString.encodeUtf8(after).base64Url().replace("=", "");
        return watch(position + "." + key, this::readRows);
    }

    private <T> T watch(@Nullable String lastEventId, Transport.Reader<T> reader) {
        // A node takes a client that names event streams for a browser, and gives it no status for most errors.
        Operation operation = new Operation("GET", target, deadlineMs).header("Accept", "*/*");
        if (lastEventId != null) {
            operation.header("Last-Event-ID", lastEventId);
        }
        try (Scope scope = transport.scope()) {
            return transport.send(operation, scope, reader);
        }
    }

    private static String readFirstId(Response response) throws IOException {
        try (BufferedSource source = response.body().source()) {
            while (true) {
                Event event = Event.read(source);
                if (event.id != null) {
                    return event.id;
                }
            }
        }
    }

    private List<Row> readRows(Response response) throws IOException {
        TreeMap<ByteString, Row> rows = new TreeMap<>(); // the bytes of UTF-8 sort as in the table, unlike a String
        long size = 0;
        boolean expectsReset = after == null;
        try (BufferedSource source = response.body().source()) {
            while (true) {
                Event event = Event.read(source);
                if (event.name.equals("current")) {
                    return firstOf(rows);
                } else if (event.name.equals("reset")) {
                    if (!expectsReset) {
                        throw namingPage("trimmed", "retention or a restore has removed changes during the read");
                    }
                    expectsReset = false;
                } else if (event.name.equals("forbidden")) {
                    throw new LanyingException("forbidden", Json.text(event.json, "message"));
                } else if (event.name.isEmpty() && event.json != null) {
                    Row row = new Row(event.json);
                    size += apply(rows, row);
                    if (size > BYTES_MAX) {
                        throw namingPage("too_large", "they have more than 32 MiB");
                    }
                    if (rows.size() >= limit && isOfPage(row, event)) {
                        return firstOf(rows);
                    }
                }
            }
        }
    }

    /** Puts or deletes a row, and returns by how much the rows have grown. */
    private long apply(TreeMap<ByteString, Row> rows, Row row) {
        ByteString key = ByteString.encodeUtf8(row.key());
        if (after != null && key.compareTo(ByteString.encodeUtf8(after)) <= 0) {
            return 0;
        }
        if (row.isDeleted()) {
            return -sizeOf(rows.remove(key));
        }
        return sizeOf(row) - sizeOf(rows.put(key, row));
    }

    private static long sizeOf(@Nullable Row row) {
        return row == null ? 0 : row.toString().length();
    }

    /** Whether the row is certainly no change, after which a batch may be incomplete. A change's id has its seq. */
    private static boolean isOfPage(Row row, Event event) {
        return event.id != null && !event.id.matches("scan-" + row.seq() + "[@.].*");
    }

    private List<Row> firstOf(TreeMap<ByteString, Row> rows) {
        while (rows.size() > limit) {
            rows.pollLastEntry();
        }
        return new ArrayList<>(rows.values());
    }

    private static LanyingException namingPage(String code, String why) {
        return new LanyingException(code,
            "the rows can't be read as of one seq, because " + why + ": read them with page(), which streams them");
    }
}
