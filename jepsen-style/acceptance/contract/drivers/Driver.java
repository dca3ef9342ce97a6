import com.google.gson.Gson;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.gson.JsonPrimitive;
import java.io.BufferedReader;
import java.io.File;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import lanyinglog.*;

/** The driver of the Java client. An object runs one client. */
public class Driver {
    private static final CompletableFuture<?> DONE = CompletableFuture.completedFuture(null);
    private static final Map<String, String> LACKS = Map.ofEntries(
        Map.entry("kept_headers", "Java has no update"),
        Map.entry("missing_result", "Java has no update"),
        Map.entry("kept_role", "Java has no call that changes rooms or categories"),
        Map.entry("kept_rules", "Java has no call that changes rooms or categories"),
        Map.entry("zoneless_quiet", "Java has no call that changes rooms or categories"),
        Map.entry("zoneless_broadcast", "Java has no call for broadcasts or audiences"),
        Map.entry("empty_audience", "Java has no call for broadcasts or audiences"),
        Map.entry("text_for_list", "Java has no call for broadcasts or audiences"),
        Map.entry("reused_timer_key", "Java has no delayed messages"),
        Map.entry("zoneless_timer", "Java has no delayed messages"),
        Map.entry("nested_value", "Java publishes only text and bytes"),
        Map.entry("unknown_option", "Java's publish takes no options"),
        Map.entry("failed_transaction", "a Java transaction commits after its handler has returned"),
        Map.entry("lost_job", "a Java transaction commits after its handler has returned"),
        Map.entry("lost_commit", "a Java transaction commits after its handler has returned"),
        Map.entry("lost_commit_reply", "a Java transaction commits after its handler has returned"),
        Map.entry("failed_block", "only Python has a publisher's block"));
    private final String user;
    /** The requests "finish" and "fail" that no handler has taken yet. */
    private final BlockingQueue<String> endings = new LinkedBlockingQueue<>();
    private Client client;
    private Runnable stop;

    Driver(String user) {
        this.user = user;
    }

    public static void main(String[] arguments) throws Exception {
        System.out.println("{\"transport\": \"http\", \"tokens\": true, \"version\": 6,"
            + " \"starts_at_times\": [\"worker\"],"
            + " \"affinity\": true, \"finishes_calls\": true, \"lacks\": " + new Gson().toJson(LACKS) + "}");
        Map<String, Driver> instances = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, "UTF-8"));
        for (String text; (text = input.readLine()) != null; ) {
            JsonObject line = JsonParser.parseString(text).getAsJsonObject();
            Driver instance = instances.computeIfAbsent(text(line, "client"), Driver::new);
            JsonObject reply = new JsonObject();
            reply.add("id", line.get("id"));
            report(reply, DONE.thenCompose(nothing -> instance.run(line)));
        }
        System.exit(0);
    }

    private static String text(JsonObject line, String name) {
        return line.get(name).getAsString();
    }

    private static JsonElement described(Ack ack) {
        return new Gson().toJsonTree(Map.of("seq", ack.seq(), "duplicate", ack.isDuplicate()));
    }

    /** Says the line when the work has ended. A receipt or a sign-out yields false if it is left for later. */
    private static void report(JsonObject line, CompletableFuture<?> work) {
        work.whenComplete((result, failure) -> {
            Throwable cause = failure instanceof CompletionException ? failure.getCause() : failure;
            if (cause != null || Boolean.FALSE.equals(result)) {
                JsonObject error = new JsonObject();
                String code = cause instanceof LanyingException ? ((LanyingException) cause).code() : null;
                error.addProperty("code", cause == null ? "left_over" : code);
                error.addProperty("message", String.valueOf(cause));
                error.addProperty("definite", code != null && ((LanyingException) cause).isDefinite());
                line.add("error", error);
            } else if (result instanceof JsonElement) {
                line.add("result", (JsonElement) result);
            }
            System.out.println(line);
        });
    }

    private JsonObject event(String name) {
        JsonObject line = new JsonObject();
        line.addProperty("client", user);
        line.addProperty("event", name);
        return line;
    }

    private String show(String text) {
        String word = text.split(" ")[0];
        JsonObject line = event("item");
        line.addProperty("text", word);
        System.out.println(line);
        int seconds = word.startsWith("slow") ? 1 : word.startsWith("failing") ? 2 : word.startsWith("hung") ? 3_600 : 0;
        if (seconds > 0) {
            new CompletableFuture<>().completeOnTimeout(null, seconds, TimeUnit.SECONDS).join();
        }
        if (word.startsWith("failing")) {
            throw new IllegalStateException("the bank does not answer");
        }
        return word;
    }

    private CompletableFuture<?> run(JsonObject line) {
        switch (text(line, "op")) {
            case "connect":
                Path tokenFile = Path.of(text(line, "token_file"));
                File phone = new File(tokenFile + ".phone");
                String[] servers = new Gson().fromJson(line.get("servers"), String[].class);
                client = Client.builder(servers).directory(phone).closeTimeout(3, TimeUnit.SECONDS).token(() -> {
                    String token = Files.readString(tokenFile);
                    System.out.println(event("token"));
                    return token;
                }).timeout(line.get("timeout_s").getAsInt(), TimeUnit.SECONDS).build();
                return DONE;
            case "publish":
                return client.publish(text(line, "topic"), text(line, "text"));
            case "delete_message":
                return client.deleteMessage(text(line, "topic"), line.get("seq").getAsLong());
            case "update":
                String table = text(line, "table");
                return client.table(table).get("count").thenCompose(row -> {
                    String count = "" + (row == null ? 1 : Integer.parseInt(row.text()) + 1);
                    Batch batch = client.batch().put(table, "count", count);
                    return (row == null ? batch.requireAbsent(table, "count") : batch.requireRow(table, row)).commit();
                });
            case "publish_once":
                return client.publishOnce(text(line, "key"), text(line, "topic"), text(line, "text"))
                    .thenApply(Driver::described);
            case "notify_once":
                return client.batch().notifyUser(text(line, "user"), text(line, "text")).commitOnce(text(line, "key"))
                    .thenApply(Driver::described);
            case "put_if_unchanged":
                return putIfUnchanged(text(line, "table"), text(line, "text"));
            case "count":
                return count(text(line, "topic"), line.get("limit")).thenApply(JsonPrimitive::new);
            case "subscribe_and_publish":
                return subscribeAndPublish(text(line, "topic"), text(line, "text")).thenApply(JsonPrimitive::new);
            case "register":
                return client.push().register("console", text(line, "token"));
            case "report":
                return client.push().report(text(line, "notification"), "delivered");
            case "prefer":
                JsonObject choices = new JsonObject();
                choices.add("zone", line.get("zone"));
                return client.push().prefer(choices);
            case "sign_out":
                CompletableFuture<Boolean> signedOut = client.push().signOut();
                return close().thenCompose(nothing -> signedOut);
            case "follow":
                report(event("ended"), follow(text(line, "role"), text(line, "name"), text(line, "ack_timeout_s")));
                return DONE;
            case "subscribe":
                String after = "" + (line.get("start_seq").getAsLong() - 1);
                Subscription messages = client.subscribe(text(line, "name"), after, message -> show(message.text()));
                report(event("ended"), messages.ended());
                return DONE;
            case "work":
                report(event("ended"), work(text(line, "name"), line).ended());
                return DONE;
            case "finish":
            case "fail":
                endings.add(text(line, "op"));
                return DONE;
            case "stop":
                stop.run();
                return DONE;
            default:
                return close();
        }
    }

    private CompletableFuture<?> putIfUnchanged(String table, String text) {
        return client.table(table).get("count")
            .thenCompose(row -> client.batch().put(table, "count", text).requireRow(table, row).commit());
    }

    private CompletableFuture<Integer> count(String topic, JsonElement limit) {
        if (limit == null) {
            return client.count(topic, 0);
        }
        return client.count(topic, 0, limit.getAsInt());
    }

    private CompletableFuture<String> subscribeAndPublish(String topic, String text) {
        CompletableFuture<String> first = new CompletableFuture<>();
        Subscription messages = client.subscribe(topic, "new", message -> first.complete(message.text()));
        return client.publish(topic, text).thenCompose(ack -> first)
            .whenComplete((result, failure) -> messages.close());
    }

    private Worker work(String name, JsonObject line) {
        Map<String, String> options = new HashMap<>();
        Map.of("mode", "mode", "max_deliver", "max_deliver", "start_seq", "from", "start_at", "from")
            .forEach((field, option) -> {
                if (line.has(field)) {
                    options.put(option, text(line, field));
                }
            });
        return client.work(name, name, 1, options, (job, result) -> {
            String word = show(job.text());
            if (endings.take().equals("fail")) {
                throw new IllegalStateException("the bank does not answer");
            }
            result.add(name + ".done", word);
        });
    }

    private CompletableFuture<?> close() {
        return CompletableFuture.runAsync(client::close, work -> new Thread(work).start());
    }

    private CompletableFuture<?> follow(String role, String name, String ackTimeoutS) {
        if (role.equals("worker")) {
            Worker worker = client.work(name, name, 1, Map.of("ack_timeout_s", ackTimeoutS),
                (job, result) -> result.add(name + ".done", show(job.text())));
            stop = worker::close;
            return worker.ended();
        }
        Set<String> known = new HashSet<>();
        Subscription stream =
            role.equals("subscriber") ? client.subscribe(name, "first", message -> show(message.text()))
            : role.equals("watch") ? client.table(name).watch("", () -> { }, row -> show(row.key()))
            : role.equals("presence") ? client.presence(name,
                list -> list.users().stream().filter(known::add).forEach(this::show))
            : client.push().inbox(entry -> {
                show(entry.title());
                entry.confirm();
            });
        stop = stream::close;
        return stream.ended();
    }
}
