package lanyinglog;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNotEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import com.google.gson.JsonObject;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import okhttp3.OkHttpClient;
import org.junit.Test;

/** Publishes and other calls, when answers are late, lost or refusals. */
public class PublishTest extends Fixture {
    private final ScriptedNode node = closing(new ScriptedNode());
    private final Client client = closing(node.builder().build());

    /** Publishes these behind a request in flight, and then lets that finish. */
    private List<CompletableFuture<Ack>> queue(Batch... batches) throws Exception {
        client.publish("t", "first");
        ScriptedNode.Asked first = node.next();
        List<CompletableFuture<Ack>> calls = new ArrayList<>();
        for (Batch batch : batches) {
            calls.add(batch.commit());
        }
        first.store(1);
        return calls;
    }

    private Batch of(String text) {
        return client.batch().add("t", text);
    }

    @Test
    public void aNullArgumentIsADefiniteFailure() {
        assertFails("bad_request", true, client.push().markAllRead(null));
        assertFails("bad_request", true, client.history("t", 1, null));
        assertFails("bad_request", true, client.count(null, 0));
    }

    @Test
    public void whatQueuesIsMergedAndItsRetryHasTheSameBytes() throws Exception {
        List<CompletableFuture<Ack>> calls = queue(of("a").add("t", "b"), of("c"));
        ScriptedNode.Asked lost = node.next();
        client.publish("t", "d");
        lost.end();
        ScriptedNode.Asked retry = node.next().store(2);
        assertEquals("[a, b, c]", lost.payloads().toString());
        assertEquals(lost.body + lost.batch(), retry.body + retry.batch());
        assertEquals(lost.batch().replace("main:2", "main:3"), node.next().batch());
        assertEquals(4, calls.get(1).get().seq());
        assertEquals(1797488566824579685L, calls.get(1).get().timestamp());
    }

    @Test
    public void aDeletionIsMergedWithWhatQueuesBehindIt() throws Exception {
        List<CompletableFuture<Ack>> calls = queue(client.batch().deleteMessage("t", 1), of("a"));
        assertEquals("{'messages':[{'topic':'t','seq':1,'delete':true},{'topic':'t','payload':'a'}],'conditions':[]}",
            node.next().store(2).body);
        assertEquals(3, calls.get(1).get().seq());
    }

    @Test
    public void mergedBatchesGetTheIdsOfTheirOwnNotifications() throws Exception {
        List<CompletableFuture<Ack>> calls = queue(of("a").notifyUser("u", "A"), of("b").notifyUser("u", "B"));
        node.next().answer(200, "{'acknowledged': 4, 'first_seq': 2, 'notifications': ['0a', '0b']}");
        assertEquals("[0b]", calls.get(1).get().notifications().toString());
    }

    @Test
    public void afterADefiniteRefusalOnlyTheGuiltyCallFails() throws Exception {
        List<CompletableFuture<Ack>> calls = queue(of("a"), of("b"), of("c"));
        node.next().refuse(403, "forbidden");
        assertEquals("[a]", node.next().store(2).payloads().toString());
        node.next().refuse(403, "forbidden");
        node.next().store(3);
        assertFails("forbidden", true, calls.get(1));
        assertEquals(3, calls.get(2).get().seq());
    }

    @Test
    public void aBatchWithConditionsIsNeverMerged() throws Exception {
        queue(of("a"), of("b").requireAbsent("stock", "tea"), of("c"));
        for (String text : Arrays.asList("[a]", "[b]", "[c]")) {
            assertEquals(text, node.next().store(2).payloads().toString());
        }
    }

    @Test
    public void aBatchWithAnIncrementIsNeverMerged() throws Exception {
        List<CompletableFuture<Ack>> calls = queue(of("a").increment("stock", "tea", -1, 0), of("b"));
        node.next().refuse(412, "conflict");
        assertEquals("[b]", node.next().store(2).payloads().toString());
        assertFails("conflict", true, calls.get(0));
    }

    @Test
    public void afterAnUnknownOutcomeTheCallsOfARefusedRequestCompeteForItsNumber() throws Exception {
        List<Consumer<ScriptedNode.Asked>> unknowns = Arrays.asList(
            ScriptedNode.Asked::end,
            asked -> asked.answer(502, "<h1>Bad Gateway</h1>"),
            asked -> asked.answer(200, "{'acknowl"),
            asked -> asked.answer(504, "{'error': 'outcome_unknown', 'outcome': 'unknown'}"));
        for (Consumer<ScriptedNode.Asked> unknown : unknowns) {
            List<CompletableFuture<Ack>> calls = queue(of("a"), of("b"));
            unknown.accept(node.next());
            String merged = node.next().refuse(403, "forbidden").batch();
            assertEquals(merged, node.next().refuse(403, "forbidden").batch());
            assertEquals(merged, node.next().store(2).batch());
            assertFails("forbidden", false, calls.get(0));
            assertEquals(2, calls.get(1).get().seq());
        }
    }

    @Test
    public void aKeySaysThatItIsPercentEncoded() throws Exception {
        CompletableFuture<Ack> call = client.publishOnce("订 1%", "t", "a");
        ScriptedNode.Asked request = node.next().store(1);
        assertEquals("%E8%AE%A2%201%25", request.header("Idempotency-Key"));
        assertEquals("percent", request.header("Lanyinglog-Key-Encoding"));
        assertEquals(1, call.get().seq());
    }

    @Test
    public void noCallIsRepeatedIfTheMergedRequestHasTheNumber() throws Exception {
        List<CompletableFuture<Ack>> calls = queue(of("a"), of("b"));
        String producer = node.next().end().header("Idempotency-Key");
        node.next().refuse(403, "forbidden");
        node.next().refuse(409, "bad_request");
        calls.forEach(call -> assertFails("forbidden", false, call));
        client.publish("t", "c");
        ScriptedNode.Asked next = node.next();
        assertEquals("[c]", next.payloads().toString());
        assertNotEquals(producer, next.header("Idempotency-Key"));
    }

    @Test
    public void eachLogHasItsNumberUntilOneForgetsTheProducer() throws Exception {
        queue(of("a").requireAbsent("stock", "tea"), of("b"));
        String producer = node.next().answer(412, "{'error': 'conflict', 'outcome': 'definite', 'log': 'q'}")
            .header("Idempotency-Key");
        assertEquals(producer + " batch=main:2,q:2", node.next().refuse(400, "producer_unknown").batch());
        ScriptedNode.Asked again = node.next();
        assertEquals("POST /v1/messages?batch=main:1 [b]", again.line + " " + again.payloads());
        assertNotEquals(producer, again.header("Idempotency-Key"));
    }

    @Test
    public void aSilentServerIsSkippedAndASlowLinkGetsTime() {
        Servers servers = new Servers(Arrays.asList("a", "b", "c"), Servers.SILENCE_MS_MIN);
        Servers.Choice first = servers.current();
        assertTrue(servers.leave(first, true, true));
        assertFalse(servers.leave(first, true, true));
        assertNotEquals(first.pool, servers.current().pool);
        servers.leave(servers.current(), false, false);
        servers.leave(servers.current(), false, false);
        assertEquals("b", servers.url(servers.current()));
        servers.noteExchange(64_000, 20);
        assertEquals(2_500, servers.silenceMs(128_000));
        servers.noteExchange(9_000, 2_000);
        assertEquals(8_000, servers.silenceMs(19_000));
    }

    @Test
    public void closingNeverWaitsOnAndroidAndTakesNoTokenOfTheNextUser() throws Exception {
        AtomicInteger fetched = new AtomicInteger();
        Client app = node.builder().token(() -> "t" + fetched.incrementAndGet()).closeTimeout(1, TimeUnit.DAYS).build();
        CompletableFuture<Ack> call = app.publish("t", "a");
        String machine = System.setProperty("java.vm.name", "Dalvik");
        try {
            app.close();
        } finally {
            System.setProperty("java.vm.name", machine);
        }
        node.next().refuse(401, "bad_token");
        assertFails("closed", true, call);
        assertEquals(1, fetched.get());
    }

    @Test
    public void closingSaysThatACallWasCutOffIfTheRenewedTokenIsOfAnotherUser() throws Exception {
        AtomicInteger users = new AtomicInteger();
        Client app = node.builder().closeTimeout(1, TimeUnit.DAYS).token(
            () -> "h." + okio.ByteString.encodeUtf8("{\"sub\":" + users.incrementAndGet() + "}").base64Url() + ".s"
        ).build();
        CompletableFuture<Ack> call = app.publish("t", "a");
        CompletableFuture.runAsync(app::close, Threads.SHARED).get();
        node.next().refuse(401, "bad_token");
        assertFails("closed", true, call);
        assertFails("closed", false, app.closed());
        assertEquals(2, users.get());
    }

    @Test
    public void aCountWithoutALimitIsExactOrFails() throws Exception {
        CompletableFuture<Integer> exact = client.count("t", 0);
        assertTrue(node.next().answer(200, "{'counts': [250]}").line.endsWith("&limit=100000"));
        assertEquals(250, (int) exact.get());
        node.script = asked -> asked.answer(200, "{'counts': [100000]}");
        assertFails("bad_request", true, client.count("t", 0));
        assertEquals(100_000, (int) client.count("t", 0, 100_000).get());
    }

    @Test
    public void aConditionNeedsItsPlace() {
        assertThrows(NullPointerException.class, () -> client.batch().requireNothingAfter("t", null));
    }

    @Test
    public void aCallThatReachedNoServerFailsDefinitely() throws Exception {
        try (Socket reserved = new Socket()) {
            reserved.bind(new InetSocketAddress("127.0.0.1", 0));
            Client two = closing(node.builder("http://127.0.0.1:" + reserved.getLocalPort()).build());
            CompletableFuture<Ack> call = two.publish("t", "a");
            node.next().refuse(403, "forbidden");
            assertFails("forbidden", true, call);
        }
    }

    @Test
    public void aCallEndsAtItsTimeoutIfTheServerOrTheTokenSourceHangs() {
        Client.Builder builder = node.builder().timeout(200, TimeUnit.MILLISECONDS);
        assertThrows(ExecutionException.class, closing(builder.build()).publish("t", "a")::get);
        builder.token(new CompletableFuture<String>()::get);
        assertThrows(ExecutionException.class, closing(builder.build()).publish("t", "a")::get);
    }

    @Test
    public void theQueueHasALimitAndClosingSaysWhatMayBeStored() throws Exception {
        CompletableFuture<Ack> sent = client.publish("t", "a");
        node.next();
        CompletableFuture<Ack> queued = client.publish("t", "b");
        String large = filler(1 << 20);
        for (int i = 0; i < 31; i++) {
            assertFalse(client.publish("t", large).isDone());
        }
        assertFails("busy", true, client.publish("t", large));
        client.close();
        assertFails("closed", false, sent);
        assertFails("closed", true, queued);
        assertTrue(assertFails("closed", false, client.closed()).getMessage().contains("{calls=33}"));
    }

    @Test
    public void aContinuationMayWaitForAnotherPublish() throws Exception {
        CompletableFuture<Ack> second = client.publish("t", "a").thenApply(ack -> client.publish("t", "b").join());
        node.next().store(1);
        node.next().store(2);
        assertEquals(2, second.get().seq());
    }

    @Test
    public void aContinuationMayWaitForAPublishOfTheSameRequest() throws Exception {
        List<CompletableFuture<Ack>> calls = queue(of("a"), of("b"));
        CompletableFuture<Ack> both = calls.get(0).thenApply(ack -> calls.get(1).join());
        node.next().store(2);
        assertEquals(3, both.get().seq());
    }

    @Test
    public void moreContinuationsThanThreadsMayWaitForFurtherCalls() throws Exception {
        CountDownLatch isChained = new CountDownLatch(1);
        node.script = asked -> {
            try {
                isChained.await();
            } catch (InterruptedException error) {
                throw new AssertionError(error);
            }
            asked.answer(200, "{'counts': [0], 'acknowledged': 1}");
        };
        List<CompletableFuture<?>> calls = new ArrayList<>();
        for (int i = 0; i < 40; i++) {
            calls.add(client.count("t", 0).thenRun(() -> client.count("t", 0).join()));
            calls.add(client.publishOnce("a", "t", "a").thenRun(() -> client.publishOnce("b", "t", "b").join()));
        }
        isChained.countDown();
        calls.forEach(CompletableFuture::join);
    }

    @Test
    public void aBodyDoesNotWaitForADelayedAck() throws Exception {
        CompletableFuture<Socket> used = new CompletableFuture<>();
        OkHttpClient own = new OkHttpClient.Builder().addNetworkInterceptor(chain -> {
            used.complete(chain.connection().socket());
            return chain.proceed(chain.request());
        }).build();
        closing(node.builder().httpClient(own).build()).publish("t", "a");
        node.next();
        assertTrue(used.get().getTcpNoDelay());
    }

    @Test
    public void manyRefusalsCauseOneCallForAToken() throws Exception {
        AtomicInteger fetched = new AtomicInteger();
        Client user = closing(node.builder().token(() -> "t" + fetched.incrementAndGet()).build());
        List<ScriptedNode.Asked> held = new ArrayList<>();
        for (int i = 0; i < 8; i++) {
            user.count("t", 0);
            held.add(node.next());
        }
        for (ScriptedNode.Asked asked : held) {
            asked.refuse(401, "bad_token");
            assertEquals("Bearer t2", node.next().answer(200, "{'counts': [0]}").header("Authorization"));
        }
        node.script = asked -> asked.refuse(401, "bad_token");
        assertFails("bad_token", true, user.publish("t", "a"));
    }

    @Test
    public void anyOtherWriteIsRepeatedOnlyWhileItHadNoEffect() throws Exception {
        CompletableFuture<JsonObject> call = client.http("POST", "/v1/request/t", "{}");
        node.next().refuse(503, "no_leader");
        node.next().end();
        assertFails("unavailable", false, call);
    }

    @Test
    public void badInputFailsWithoutARequest() {
        assertFails("bad_request", true, client.publish("t", "half an emoji: \ud83d"));
        assertFails("bad_request", true, client.table("..").get("tea"));
        assertFails("bad_request", true, client.publishOnce("", "t", "a"));
        assertFails("bad_batch", true, client.batch().commit());
        assertFails("bad_batch", true, client.publish("t", filler(3 << 20)));
        assertThrows(IllegalArgumentException.class, () -> Client.builder("127.0.0.1:7620"));
    }
}
