package lanyinglog;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A client's subscriptions at "new" whose start is not fixed yet. A write that matches one of them waits for that, or
 * the subscription might begin after it.
 */
final class NewStarts {
    private static final CompletableFuture<?> NONE = CompletableFuture.completedFuture(null);

    private final Transport transport;
    /** The filters of each subscription, by the future that completes when it has started or ended. */
    private final Map<CompletableFuture<?>, List<String>> starting = new ConcurrentHashMap<>();

    NewStarts(Transport transport) {
        this.transport = transport;
    }

    void add(Collection<String> filters, CompletableFuture<?> started) {
        starting.put(started, new ArrayList<>(filters));
        started.thenRun(() -> starting.remove(started));
    }

    /** Returns a future that completes when the present subscriptions to any of these messages have started. */
    CompletableFuture<?> of(JsonArray messages) {
        if (starting.isEmpty()) {
            return NONE;
        }
        return CompletableFuture.allOf(starting.entrySet().stream()
            .filter(start -> matchesAny(start.getValue(), messages))
            .map(Map.Entry::getKey).toArray(CompletableFuture<?>[]::new));
    }

    /** Waits for a future from {@link #of}. At the deadline it throws {@code not_sent}. */
    void await(CompletableFuture<?> started, long deadlineMs) {
        if (started.isDone()) {
            return;
        }
        try (Scope scope = transport.scope()) {
            if (!scope.await(started, deadlineMs - Threads.nowMs()) && !scope.isCancelled()) {
                throw new LanyingException("not_sent",
                    "this client's subscription to the topic has not started in time: its problem() says why");
            }
        }
    }

    private static boolean matchesAny(List<String> filters, JsonArray messages) {
        for (JsonElement message : messages) {
            String topic = topicOf(message.getAsJsonObject());
            if (filters.stream().anyMatch(filter -> matches(filter, topic))) {
                return true;
            }
        }
        return false;
    }

    private static String topicOf(JsonObject message) {
        if (message.has("table")) {
            return "$table." + Json.text(message, "table");
        }
        if (message.has("notify") || message.has("withdraw")) {
            return "$push.notify";
        }
        if (message.has("delete")) {
            return "$sys.deleted." + Json.text(message, "topic");
        }
        return Json.text(message, "topic");
    }

    /** A wildcard in the first place counts as matching a reserved topic too, which costs only a wait. */
    private static boolean matches(String filter, String topic) {
        String[] wanted = filter.split("\\.");
        String[] tokens = topic.split("\\.");
        for (int i = 0; i < wanted.length && i < tokens.length; i++) {
            if (wanted[i].equals(">")) {
                return true;
            }
            if (!wanted[i].equals("*") && !wanted[i].equals(tokens[i])) {
                return false;
            }
        }
        return wanted.length == tokens.length;
    }
}
