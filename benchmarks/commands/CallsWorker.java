// Makes the calls of calls.py with one Java client. An empty line of input asks for their names.
// Any other has a name, a number of callers and the seconds, and is answered with the number of calls that were made.
import com.google.gson.Gson;
import com.google.gson.JsonArray;
import com.google.gson.JsonParser;
import java.util.HashMap;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import lanyinglog.Client;
import lanyinglog.Message;
import lanyinglog.Subscription;
import lanyinglog.Table;
import lanyinglog.Worker;

public class CallsWorker {
    static final String TEXT = "x".repeat(128);
    static final String TITLE = "Your order is on its way";
    static final String JOBS = "fetch and settle";
    static final int FOUND = 10;
    static final ExecutorService THREADS = Executors.newCachedThreadPool();
    static final AtomicLong NEXT = new AtomicLong();

    /** One call by the thread that writes the row {@code caller}. */
    interface Call {
        void make(String caller, long n);
    }

    static Map<String, Call> calls(Client client) {
        Table rows = client.table("rows");
        Table own = client.table("own");
        Map<String, Call> calls = new HashMap<>();
        calls.put("causal get", get(rows.causal()));
        calls.put("get", get(rows));
        calls.put("causal scan", scan(rows.causal()));
        calls.put("scan", scan(rows));
        calls.put("history", (caller, n) -> requireFound(client.history(room(n), FOUND).join().messages().size()));
        calls.put("count", (caller, n) -> requireFound(client.count(room(n), 0).join()));
        calls.put("subscribe", (caller, n) -> {
            CompletableFuture<Message> first = new CompletableFuture<>();
            try (Subscription subscription = client.subscribe(room(n), "first", first::complete)) {
                CompletableFuture.anyOf(first, subscription.ended()).join();
            }
        });
        calls.put("publish", (caller, n) -> client.publish("orders", TEXT).join());
        calls.put("publish_once", (caller, n) -> client.publishOnce("k" + n, "orders", TEXT).join());
        calls.put("publish and delete_message",
            (caller, n) -> client.deleteMessage("orders", client.publish("orders", TEXT).join().seq()).join());
        calls.put("put", (caller, n) -> own.put(caller, TEXT).join());
        calls.put("notify", (caller, n) -> client.batch().notifyUser("u" + n % 1000, TITLE).commit().join());
        calls.put("withdraw", (caller, n) -> client.withdraw("u" + n % 1000, String.format("%016x", n)).join());
        return calls;
    }

    static Call get(Table rows) {
        return (caller, n) -> rows.get(digits(n, 3)).join().seq();
    }

    static Call scan(Table rows) {
        return (caller, n) -> requireFound(rows.page(digits(n, 2), null, 100).join().rows().size());
    }

    static String digits(long number, int width) {
        String padded = "000" + number;
        return padded.substring(padded.length() - width);
    }

    static String room(long n) {
        return "chat." + n % 100;
    }

    static void requireFound(int found) {
        if (found != FOUND) {
            throw new IllegalStateException("a read found " + found + " rows or messages instead of " + FOUND);
        }
    }

    static void repeat(Call call, int callers, long deadline) {
        CompletableFuture<?>[] threads = new CompletableFuture<?>[callers];
        long first = NEXT.get();
        for (int place = 0; place < callers; place++) {
            String caller = "c" + first + "-" + place;
            threads[place] = CompletableFuture.runAsync(() -> {
                do {
                    call.make(caller, NEXT.getAndIncrement());
                } while (System.nanoTime() < deadline);
            }, THREADS);
        }
        CompletableFuture.allOf(threads).join();
    }

    /** Runs one worker with a handler for each caller. It fetches for all free handlers at once. */
    static void work(Client client, String group, int callers, long deadline) {
        CompletableFuture<Void> due = new CompletableFuture<>();
        Worker worker = client.work(group, "jobs", callers, (job, result) -> {
            NEXT.incrementAndGet();
            if (System.nanoTime() >= deadline) {
                due.complete(null);
            }
        });
        // A worker that has finished all jobs would otherwise wait for ever.
        CompletableFuture.anyOf(due, worker.ended()).orTimeout(60, TimeUnit.SECONDS).join();
        worker.close();
        worker.ended().join();
    }

    public static void main(String[] arguments) {
        try (Client client = Client.builder(arguments[0]).timeout(60, TimeUnit.SECONDS).build()) {
            Map<String, Call> calls = calls(client);
            for (Scanner input = new Scanner(System.in); input.hasNextLine();) {
                String line = input.nextLine();
                if (line.isEmpty()) {
                    JsonArray names = new Gson().toJsonTree(calls.keySet()).getAsJsonArray();
                    names.add(JOBS);
                    System.out.println(names);
                    continue;
                }
                JsonArray asked = JsonParser.parseString(line).getAsJsonArray();
                String name = asked.get(0).getAsString();
                int callers = asked.get(1).getAsInt();
                long deadline = System.nanoTime() + (long) (asked.get(2).getAsDouble() * 1e9);
                long first = NEXT.get();
                if (name.equals(JOBS)) {
                    work(client, "g" + first, callers, deadline);
                } else {
                    repeat(calls.get(name), callers, deadline);
                }
                System.out.println("{\"calls\": " + (NEXT.get() - first) + "}");
            }
        } finally {
            THREADS.shutdownNow();
        }
    }
}
