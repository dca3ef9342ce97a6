package lanyinglog;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import java.net.Socket;
import java.util.Collections;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import okhttp3.OkHttpClient;
import okio.Buffer;
import org.junit.Test;

/** Streams, when connections end anywhere and listeners are slow. */
public class StreamTest extends Fixture {
    private final ScriptedNode node = closing(new ScriptedNode());
    private final Client client = closing(node.builder().build());
    private final BlockingQueue<String> seen = new LinkedBlockingQueue<>();

    private static String message(int seq) {
        return "id: " + seq + "@e\ndata: {'seq': " + seq + ", 'payload': 'm" + seq + "'}\n\n";
    }

    private Subscription subscribe(Client through) {
        return through.subscribe("t", message -> seen.add(message.text()));
    }

    private void assertSeen(String... expected) throws InterruptedException {
        for (String one : expected) {
            assertEquals(one, seen.take());
        }
    }

    @Test
    public void eightStreamsOpenAndOutlastTheKeepaliveWhateverTheAppsSettings() throws Exception {
        OkHttpClient own = new OkHttpClient.Builder().callTimeout(1, TimeUnit.MILLISECONDS).addInterceptor(chain -> {
            seen.add(chain.readTimeoutMillis() > 25_000 ? "patient" : "impatient");
            return chain.proceed(chain.request());
        }).build();
        Client app = closing(node.builder().httpClient(own).build());
        for (int i = 0; i < 8; i++) {
            subscribe(app);
            node.next().events(message(1));
            assertSeen("patient", "m1");
        }
        subscribe(app);
        node.next();
        assertEquals(0, own.dispatcher().runningCallsCount());
    }

    @Test
    public void aStreamExpectsQuickKeepalivesOnlyWhileTheNodePromisesThem() throws Exception {
        CompletableFuture<Socket> used = new CompletableFuture<>();
        OkHttpClient own = new OkHttpClient.Builder().addNetworkInterceptor(chain -> {
            used.complete(chain.connection().socket());
            return chain.proceed(chain.request());
        }).build();
        subscribe(closing(node.builder().httpClient(own).build()));
        ScriptedNode.Asked asked = node.next().events(": keepalive 1\n\n");
        until(() -> used.get().getSoTimeout() == 61_000);
        asked.events(": keepalive 25\n\n");
        until(() -> used.get().getSoTimeout() == 40_000);
    }

    @Test
    public void anIdWithoutDataMovesThePlaceAndHalfAnEventDoesNot() throws Exception {
        Subscription stream = subscribe(client);
        node.next().events("retry: 2000\nid: 7@e\n\n" + message(8).replace("\n\n", "\n")).end();
        ScriptedNode.Asked again = node.next();
        assertEquals("7@e", again.header("Last-Event-ID"));
        assertEquals("unavailable", stream.problem().code());
        stream.ready().get();
        again.events(":\r\n\r\nevent: later\ndata: {}\n\n" + message(8) + message(9));
        assertSeen("m8", "m9");
        assertNull(stream.problem());
    }

    @Test
    public void oneEventWaitsForTheExecutorAndAPauseTakesItBack() throws Exception {
        BlockingQueue<Runnable> tasks = new LinkedBlockingQueue<>();
        Client app = closing(node.builder().callbacksOn(tasks::add).build());
        Subscription stream = subscribe(app);
        node.next().events(message(1) + message(2) + message(3));
        Runnable first = tasks.take();
        assertEquals("new", stream.place());
        first.run();
        Runnable late = tasks.take();
        app.pause();
        app.resume();
        ScriptedNode.Asked again = node.next();
        late.run();
        assertEquals("1@e", again.header("Last-Event-ID"));
        assertTrue(tasks.isEmpty());
        again.events(message(2));
        tasks.take().run();
        assertEquals("[m1, m2]", seen.toString());
        app.pause();
        app.close();
        stream.ended().get();
    }

    @Test
    public void aSubscriptionThatBeginsDuringAPauseMissesNothing() throws Exception {
        client.pause();
        Subscription stream = subscribe(client);
        node.next().events("id: 7@e\n\n");
        stream.ready().get();
        client.resume();
        assertEquals("7@e", node.next().header("Last-Event-ID"));
    }

    @Test
    public void aPublishWaitsForTheStartOfAnEarlierSubscriptionToItsTopic() throws Exception {
        client.subscribe("chat.*", message -> { });
        ScriptedNode.Asked stream = node.next();
        client.publish("orders.eu", "other");
        CompletableFuture<Ack> own = client.publish("chat.anna", "own");
        assertEquals("[other]", node.next().store(7).payloads().toString());
        assertNull(node.requests.poll(200, TimeUnit.MILLISECONDS));
        stream.events("id: 7@e\n\n");
        node.next().store(8);
        assertEquals(8, own.get().seq());
    }

    @Test
    public void aSubscriptionThatCannotStartHoldsAPublishOnlyUntilItsTimeoutOrItsOwnEnd() throws Exception {
        Client hasty = closing(node.builder().timeout(200, TimeUnit.MILLISECONDS).build());
        subscribe(hasty);
        node.next();
        assertFails("not_sent", true, hasty.publish("t", "late"));

        subscribe(client);
        CompletableFuture<Ack> own = client.publish("t", "own");
        node.next().refuse(403, "forbidden");
        assertEquals("[own]", node.next().store(1).payloads().toString());
        own.get();
    }

    @Test
    public void aWrongStartOrNoListenerIsRefusedAtOnce() {
        assertThrows(IllegalArgumentException.class, () -> client.subscribe("t", null, message -> { }));
        assertThrows(IllegalArgumentException.class, () -> client.subscribe("t", "last", message -> { }));
        assertThrows(NullPointerException.class, () -> client.subscribe("t", null));
    }

    @Test
    public void callbacksStayInOrderOnAPoolAndThePlaceMovesAfterEach() throws Exception {
        AtomicReference<Subscription> stream = new AtomicReference<>();
        Client app = closing(node.builder().callbacksOn(task -> new Thread(task).start()).build());
        stream.set(app.subscribe("t", "0@e", message -> seen.add(stream.get().place() + message.text())));
        ScriptedNode.Asked asked = node.next();
        for (int seq = 1; seq <= 200; seq++) {
            asked.events(message(seq));
        }
        for (int seq = 1; seq <= 200; seq++) {
            assertSeen(seq - 1 + "@em" + seq);
        }
    }

    @Test
    public void aListenerThatThrowsEndsTheStreamBeforeItsMessage() throws Exception {
        Subscription stream = client.subscribe("t", "4@e", message -> Integer.parseInt(message.text()));
        node.next().events(message(5));
        assertTrue(assertFails("listener_failed", true, stream.ended()).getCause() instanceof NumberFormatException);
        assertEquals("4@e", stream.place());
    }

    @Test
    public void aGapOrALostRightEndsTheStream() throws Exception {
        for (String row : "lost trimmed,rewound rewound,forbidden forbidden,removed unknown_log".split(",")) {
            Subscription stream = subscribe(client);
            node.next().events("id: 9@e\n\nevent: " + row.split(" ")[0] + "\ndata: {}\n\n" + message(10));
            assertFails(row.split(" ")[1], true, stream.ended());
            assertEquals("9@e", stream.place());
        }
    }

    @Test
    public void afterSomeTopicsHaveExpiredThePlaceGoesOnWithTheOthers() throws Exception {
        Subscription stream = client.subscribe("t.*", "4@e", message -> seen.add(message.text()));
        node.next().events("event: lost\nid: 4@e~9\ndata: {'first_seq': 5, 'last_seq': 4, 'expired_seq': 9}\n\n");
        assertTrue(assertFails("trimmed", true, stream.ended()).getMessage().contains("up to seq 9"));
        assertEquals("4@e~9", stream.place());
    }

    @Test
    public void onlyAStreamThatSkipsExpiredMessagesNamesThatOption() throws Exception {
        client.subscribe(Collections.singletonList("t"), "first", true, message -> seen.add(message.text()));
        assertTrue(node.next().line.contains("&from=first&skip_expired=true"));
        client.subscribe("t", "first", message -> seen.add(message.text()));
        assertFalse(node.next().line.contains("skip_expired"));
    }

    @Test
    public void anEventHasALimit() {
        Buffer endless = new Buffer().writeUtf8("data: " + filler(9 << 20));
        assertEquals("too_large", assertThrows(LanyingException.class, () -> Event.read(endless)).code());
    }

    @Test
    public void aStreamOutlastsItsTokenAndAProxysPages() throws Exception {
        AtomicInteger fetched = new AtomicInteger();
        subscribe(closing(node.builder().token(() -> "t" + fetched.incrementAndGet()).build()));
        node.next().events(message(1) + "event: expired\ndata: {}\n\n");
        node.next().answer(404, "Not Found");
        node.next().answer(200, "id: sign in to this network\n\n");
        ScriptedNode.Asked again = node.next();
        assertEquals("Bearer t2 1@e", again.header("Authorization") + " " + again.header("Last-Event-ID"));
    }

    @Test
    public void anInboxYieldsOnlyWhatHasChangedWhileItWasAway() throws Exception {
        client.push().inbox(entry -> seen.add("+" + entry.id()), id -> seen.add("-" + id));
        String current = "event: current\ndata: {}\n\n";
        String both = "data: {'id': 'a'}\n\ndata: {'id': 'b'}\n\n";
        node.next().events(both + current + "data: {'id': 'c'}\n\nevent: removed\ndata: {'id': 'a'}\n\n").end();
        node.next().events(both + "data: {'id': 'd'}\n\n" + current + "data: {'id': 'c'}\n\n");
        assertSeen("+a", "+b", "+c", "-a", "+d", "-c", "+c");
    }

    @Test
    public void presenceKeepsEarlierUsersUntilItIsSettled() throws Exception {
        client.presence("t", presence -> seen.add(presence.users().toString()));
        node.next().events("data: {'reset': true, 'joined': ['anna', 'ben'], 'settled': true}\n\n").end();
        node.next().events("data: {'reset': true, 'joined': ['ben']}\n\ndata: {'settled': true}\n\n");
        assertSeen("[anna, ben]", "[anna, ben]", "[ben]");
    }
}
