package lanyinglog;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import okio.Buffer;

/** A server whose answers the test gives. In them, ' stands for a double quote. */
final class ScriptedNode implements AutoCloseable {
    final BlockingQueue<Asked> requests = new LinkedBlockingQueue<>();
    volatile Consumer<Asked> script = requests::add;
    private final HttpServer server;

    ScriptedNode() {
        System.setProperty("sun.net.httpserver.nodelay", "true");
        try {
            server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        } catch (IOException error) {
            throw new AssertionError(error);
        }
        server.createContext("/", exchange -> script.accept(new Asked(exchange)));
        server.start();
    }

    String url() {
        return "http://127.0.0.1:" + server.getAddress().getPort();
    }

    /** Its clients wait long for an answer, and not at all in close. */
    Client.Builder builder(String... before) {
        String[] urls = Arrays.copyOf(before, before.length + 1);
        urls[before.length] = url();
        Client.Builder builder = Client.builder(urls).closeTimeout(0, TimeUnit.SECONDS);
        builder.silenceMsMin = 60_000;
        return builder;
    }

    Asked next() throws InterruptedException {
        return requests.take();
    }

    @Override
    public void close() {
        server.stop(0);
    }

    static final class Asked {
        final String line;
        final String body;
        private final HttpExchange exchange;

        Asked(HttpExchange exchange) throws IOException {
            this.exchange = exchange;
            line = exchange.getRequestMethod() + " " + exchange.getRequestURI();
            body = new Buffer().readFrom(exchange.getRequestBody()).readUtf8().replace('"', '\'');
        }

        String header(String name) {
            return exchange.getRequestHeaders().getFirst(name);
        }

        /** The producer and its numbers. */
        String batch() {
            return header("Idempotency-Key") + " " + exchange.getRequestURI().getQuery();
        }

        List<String> payloads() {
            return Json.list(Json.parse(body), "messages", one -> Json.text(one.getAsJsonObject(), "payload"));
        }

        Asked store(long seq) {
            return answer(200, "{'acknowledged': " + payloads().size() + ", 'first_seq': " + seq
                + ", 'timestamp': 1797488566824579683}");
        }

        Asked refuse(int status, String code) {
            return answer(status, "{'error': '" + code + "', 'outcome': 'definite', 'detail': 'refused'}");
        }

        Asked answer(int status, String text) {
            return write(status, "application/json", text).end();
        }

        Asked events(String text) {
            return write(200, "text/event-stream", text);
        }

        /** Before an answer, this breaks the connection. */
        Asked end() {
            exchange.close();
            return this;
        }

        private Asked write(int status, String type, String text) {
            try {
                if (exchange.getResponseCode() < 0) {
                    exchange.getResponseHeaders().set("Content-Type", type);
                    exchange.sendResponseHeaders(status, 0);
                }
                exchange.getResponseBody().write(text.replace('\'', '"').getBytes(StandardCharsets.UTF_8));
                exchange.getResponseBody().flush();
            } catch (IOException error) {
                end(); // the client has left
            }
            return this;
        }
    }
}
