package shop;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.math.BigDecimal;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import lanyinglog.Ack;
import lanyinglog.Client;
import lanyinglog.Worker;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

/** Takes orders, bills each exactly once, and signs its customers' tokens. See docs/java-client.md. */
@SpringBootApplication
public class Shop {
    /** Spring's ObjectMapper keeps every digit of both types. Gson would need an adapter for Instant. */
    record Order(long id, String user, BigDecimal price, Instant placed) { }

    record Invoice(long order, BigDecimal total, Instant due) { }

    public static void main(String[] args) {
        SpringApplication.run(Shop.class, args);
    }

    /** On SIGTERM, Spring closes the worker and then this client, which waits for the running jobs. */
    @Bean
    Client client(@Value("${lanyinglog.urls}") String[] urls, @Value("${lanyinglog.cluster}") String cluster)
            throws IOException {
        Signer backend = Signer.load("shop", cluster);
        return Client.builder(urls).token(() -> backend.tokenFor("shop")).closeTimeout(20, TimeUnit.SECONDS).build();
    }

    @Bean
    Worker billing(Client client, ObjectMapper json, @Value("${shop.bank-time:2s}") Duration bankTime) {
        Worker worker = client.work("billing", "orders", 8, (job, result) -> {
            Order order = json.readValue(job.text(), Order.class);
            System.out.println("billing order " + order.id());
            Thread.sleep(bankTime.toMillis()); // stands for the call to a bank
            var invoice = new Invoice(order.id(), order.price(), order.placed().plus(Duration.ofDays(14)));
            result.add("invoices", json.writeValueAsString(invoice)).notifyUser(order.user(), "Your invoice");
        });
        // Its group was removed or is forbidden. The client has logged that, and the process must not look healthy.
        worker.ended().exceptionallyAsync(error -> {
            System.exit(1);
            return null;
        });
        return worker;
    }

    @RestController
    static class Api {
        private final Client client;
        private final ObjectMapper json;
        private final Signer customers;

        Api(Client client, ObjectMapper json, @Value("${lanyinglog.cluster}") String cluster) throws IOException {
            this.client = client;
            this.json = json;
            customers = Signer.load("app", cluster);
        }

        /** A real backend takes the user from its session, and never from a parameter. */
        @GetMapping("/token")
        String token(@RequestParam("user") String user) {
            return customers.tokenFor(user);
        }

        @PostMapping("/orders")
        CompletableFuture<Long> place(@RequestBody Order order) throws JsonProcessingException {
            String text = json.writeValueAsString(order);
            return client.publishOnce("order-" + order.id(), "orders", text).thenApply(Ack::seq);
        }
    }
}
