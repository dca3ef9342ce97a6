package lanyinglog;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import org.jetbrains.annotations.Nullable;

/**
 * Messages, deletions, changes of rows and notifications that are stored together or not at all. One thread fills it.
 *
 * @param <T> the subclass, which each method returns for chaining
 */
public abstract class Writes<T> {
    static final int JSON_BYTES_MAX = 2 << 20;

    final JsonArray messages = new JsonArray();
    final JsonArray conditions = new JsonArray();
    int notifications;
    int increments;

    Writes() { }

    abstract T self();

    /** Adds a message of text. */
    public T add(String topic, String text) {
        return append(messages, "topic", topic, "payload", text);
    }

    /** Adds a message of bytes. */
    public T add(String topic, byte[] payload) {
        return append(messages, "topic", topic, "payload", payload);
    }

    /** Adds a message with headers, and with the key by which a consumer group orders it. */
    public T add(String topic, byte[] payload, @Nullable String key, Map<String, String> headers) {
        JsonObject fields = new JsonObject();
        new TreeMap<>(headers).forEach(fields::addProperty);
        return append(messages, "topic", topic, "payload", payload, "key", key, "headers", fields);
    }

    /** Deletes a message: see {@link Client#deleteMessage}. If it has another topic, the whole batch fails. */
    public T deleteMessage(String topic, long seq) {
        return append(messages, "topic", topic, "seq", seq, "delete", true);
    }

    /** Sets a row to a text, which must not be empty. */
    public T put(String table, String key, String value) {
        return append(messages, "table", table, "key", key, "value", value);
    }

    /** Sets a row to at least one byte. */
    public T put(String table, String key, byte[] value) {
        return append(messages, "table", table, "key", key, "value", value);
    }

    /** Has the leader add to the whole number in a row. A missing row counts as 0. */
    public T increment(String table, String key, long by) {
        increments++;
        return append(messages, "table", table, "key", key, "increment", by);
    }

    /** Adds to the number in a row. If the sum would be below {@code min}, the batch fails with {@link Conflict}. */
    public T increment(String table, String key, long by, long min) {
        increments++;
        return append(messages, "table", table, "key", key, "increment", by, "min", min);
    }

    /** Deletes a row, if it exists. */
    public T delete(String table, String key) {
        return append(messages, "table", table, "key", key, "delete", true);
    }

    /** Notifies a user, whose name is not escaped. */
    public T notifyUser(String user, String title) {
        return notifyUser(user, Json.of("title", title));
    }

    /** Notifies a user, with any fields of the HTTP API, such as title, body, url, category or template. */
    public T notifyUser(String user, JsonObject fields) {
        JsonObject notification = fields.deepCopy();
        notification.addProperty("user", user);
        notifications++;
        return append(messages, "notify", notification);
    }

    /** Takes a notification back: see {@link Client#withdraw}. */
    public T withdraw(String user, String id) {
        return append(messages, "withdraw", Json.of("user", user, "id", id));
    }

    /** Requires that a row is still as it was read. */
    public T requireRow(String table, Row row) {
        if (Objects.requireNonNull(row, "for a row that does not exist, call requireAbsent").isDeleted()) {
            return requireAbsent(table, row.key());
        }
        String etag = row.etag();
        return append(
            conditions, "table", table, "key", row.key(), "etag", etag, "seq", etag == null ? row.seq() : null);
    }

    /** Requires that a row does not exist. */
    public T requireAbsent(String table, String key) {
        return append(conditions, "table", table, "key", key, "seq", 0);
    }

    /** Requires that no message matches the filter after {@link Page#next} or {@link Subscription#place}. */
    public T requireNothingAfter(String filter, String place) {
        return append(conditions, "filter", filter, "after", Objects.requireNonNull(place, "place"));
    }

    private T append(JsonArray list, @Nullable Object... pairs) {
        list.add(Json.of(pairs));
        return self();
    }
}
