// Places orders, and bills each of them exactly once, over HTTP. It needs Java 17 and Gson 2.10. See docs/any-backend.md.
//
//   java -cp gson.jar Orders.java place USER ID...
//   java -cp gson.jar Orders.java work

import com.google.gson.Gson;
import com.google.gson.JsonParseException;
import com.google.gson.annotations.SerializedName;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

public class Orders {
    // Not a Map.of, whose order changes from run to run: a repeated publish must have the same bytes.
    record Order(long id, String user) {}
    record Stored(@SerializedName("last_seq") long seq, boolean duplicate) {}
    record Job(String delivery, String payload) {}
    record Fetched(List<Job> messages) {}

    /** A response that a retry would not change. */
    static class Refusal extends Exception {
        final int status;

        Refusal(int status, String body) {
            super("status " + status + ": " + body);
            this.status = status;
        }
    }

    static final Gson JSON = new Gson();
    static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    static final String[] NODES = System.getenv().getOrDefault("NODES", "").split(",");
    static final String TOKEN = System.getenv().getOrDefault("TOKEN", "");
    static int current = 0;

    public static void main(String[] args) throws Exception {
        if (!NODES[0].isEmpty() && args.length > 2 && args[0].equals("place")) {
            for (int i = 2; i < args.length; i++) place(new Order(Long.parseLong(args[i]), args[1]));
        } else if (!NODES[0].isEmpty() && args.length == 1 && args[0].equals("work")) {
            work();
        } else {
            System.err.println("usage: set NODES=URL,URL,... and run with: place USER ID... | work");
            System.exit(1);
        }
    }

    static void place(Order order) throws Refusal, InterruptedException {
        // The key comes from the order, so a restarted program duplicates nothing either.
        var stored = JSON.fromJson(post("/v1/topics/orders", "order-" + order.id(), order), Stored.class);
        System.out.println("order " + order.id() + " has seq " + stored.seq() + ", duplicate: " + stored.duplicate());
    }

    static void work() throws Refusal, InterruptedException {
        // Only the first fetch has the filter, which creates the group. So a removed group stays removed.
        for (var query = "filter=orders&ack_timeout_s=30"; ; query = "wait=5") {
            var fetched = JSON.fromJson(post("/v1/groups/billing/fetch?max=10&" + query, null, Map.of()), Fetched.class);
            for (var job : fetched.messages()) {
                try {
                    bill(job);
                } catch (Refusal refusal) {
                    if (refusal.status != 409) throw refusal;
                    System.err.println("the delivery is not ours any more");
                }
            }
        }
    }

    static void bill(Job job) throws Refusal, InterruptedException {
        Order order;
        try {
            order = JSON.fromJson(job.payload(), Order.class);
        } catch (JsonParseException error) {
            order = null;
        }
        if (order == null || order.id() <= 0 || order.user() == null) {
            reject(job, "not an order");
            return;
        }
        try {
            // One commit: the acknowledgement, the invoice and the notification.
            settle(Map.of("ack", List.of(job.delivery()), "messages", List.of(
                Map.of("topic", "invoices", "payload", Map.of("order", order.id())),
                Map.of("notify", Map.of("user", order.user(), "title", "Your invoice for order " + order.id())))));
        } catch (Refusal refusal) {
            if (refusal.status != 400) throw refusal;
            System.err.println(refusal.getMessage()); // such as an invalid user name
            reject(job, "its invoice or notification is invalid");
        }
    }

    /** Makes the order a dead letter, so that it stops no other. */
    static void reject(Job job, String reason) throws Refusal, InterruptedException {
        settle(Map.of("reject", List.of(job.delivery()), "reason", reason));
    }

    static void settle(Object body) throws Refusal, InterruptedException {
        post("/v1/groups/billing/settle", null, body);
    }

    /** Tries one node after another until it knows the outcome. Every request of this program is safe to repeat. */
    static String post(String path, String key, Object body) throws Refusal, InterruptedException {
        var request = HttpRequest.newBuilder().POST(HttpRequest.BodyPublishers.ofString(JSON.toJson(body)));
        request.header("Content-Type", "application/json");
        if (key != null) request.header("Idempotency-Key", key);
        if (!TOKEN.isEmpty()) request.header("Authorization", "Bearer " + TOKEN);
        while (true) {
            var sent = HTTP.sendAsync(request.uri(URI.create(NODES[current] + path)).build(), HttpResponse.BodyHandlers.ofString());
            try {
                // Longer than a long poll and an election together. Without it, a frozen node would block us forever.
                var response = sent.get(20, TimeUnit.SECONDS);
                int status = response.statusCode();
                if (status == 200) return response.body();
                if (status < 500 && status != 408 && status != 429) throw new Refusal(status, response.body());
                System.err.println(NODES[current] + ": " + response.body() + "; retrying");
            } catch (ExecutionException | TimeoutException error) {
                sent.cancel(true);
                System.err.println(NODES[current] + ": " + error + "; retrying");
            }
            current = (current + 1) % NODES.length;
            Thread.sleep(250);
        }
    }
}
