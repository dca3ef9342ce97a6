package lanyinglog;

import com.google.gson.JsonObject;
import java.util.Map;
import java.util.StringJoiner;
import java.util.TreeMap;
import java.util.UUID;

/**
 * Numbers a client's batches, so that all of them take one of a log's places for idempotency keys. A log stores at most
 * one batch under each number. One thread uses it at a time.
 */
final class Producer {
    private final Transport transport;
    /** By log. */
    private final Map<String, Long> nextNumbers = new TreeMap<>();
    private String name;

    Producer(Transport transport) {
        this.transport = transport;
        restart();
    }

    /** Must follow a failure that may have used up a number, or may yet. */
    void restart() {
        name = UUID.randomUUID().toString();
        nextNumbers.clear();
        nextNumbers.put("main", 1L);
    }

    JsonObject store(byte[] body, long deadlineMs) {
        StringJoiner target = new StringJoiner(",", "/v1/messages?batch=", "");
        nextNumbers.forEach((log, number) -> target.add(log + ":" + number));
        Operation operation = new Operation("POST", target.toString(), deadlineMs);
        operation.body = body;
        operation.header("Idempotency-Key", name);
        try {
            JsonObject stored = transport.call(operation);
            advance(Json.log(stored));
            return stored;
        } catch (Conflict conflict) {
            advance(conflict.log);
            throw conflict;
        } catch (LanyingException error) {
            if (error.code().matches("producer_unknown|batch_out_of_order") && hasAdvanced()) {
                restart(); // the log has forgotten this producer, or was restored, so it has no attempt of this batch
                return store(body, deadlineMs);
            } else if (error.code().equals("unverifiable_condition")) {
                restart();
            }
            throw error;
        }
    }

    private void advance(String log) {
        nextNumbers.put(log, nextNumbers.getOrDefault(log, 1L) + 1);
    }

    private boolean hasAdvanced() {
        return nextNumbers.values().stream().anyMatch(number -> number > 1);
    }
}
