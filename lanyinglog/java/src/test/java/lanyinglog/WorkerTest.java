package lanyinglog;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;

import java.io.IOException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.Test;

/** What a worker asks of a node. */
public class WorkerTest extends Fixture {
    private static final String FETCH = "POST /v1/groups/g/fetch?max=";

    private final ScriptedNode node = closing(new ScriptedNode());
    private final Client client = closing(node.builder().build());

    private static String job(int ackTimeoutS) {
        return "{'messages': [{'delivery': 'd', 'payload': 'p', 'ack_timeout_s': " + ackTimeoutS + "}]}";
    }

    @Test
    public void itFetchesWhatItCanStartExtendsItAndSendsItsFilterOnce() throws Exception {
        Semaphore extended = new Semaphore(0);
        Semaphore finish = new Semaphore(0);
        node.script = asked -> {
            if (asked.body.equals("{'extend':['d']}")) {
                asked.answer(200, "{}");
                extended.release();
            } else {
                node.requests.add(asked);
            }
        };
        Worker worker = client.work("g", "orders.>", 3, (job, result) -> finish.acquire());
        assertEquals(FETCH + "3&filter=orders.%3E", node.next().answer(200, job(1)).line);
        ScriptedNode.Asked poll = node.next();
        assertEquals(FETCH + "2&wait=1", poll.line);
        until(finish::hasQueuedThreads);
        worker.close();
        poll.answer(200, "{'messages': []}");
        extended.acquire(2);
        assertFalse(worker.ended().isDone());
        finish.release();
        assertEquals("{'ack':['d']}", node.next().answer(200, "{}").body);
        worker.ended().get();
    }

    @Test
    public void aHandlerThatRestoresItsInterruptFlagHasItsJobCommitted() throws Exception {
        client.work("g", "t", 1, (job, result) -> Thread.currentThread().interrupt());
        node.next().answer(200, job(3_600));
        assertEquals("{'ack':['d']}", node.next().answer(200, "{}").body);
    }

    @Test
    public void aJobThatArrivesAfterCloseIsReleased() throws Exception {
        Worker worker = client.work("g", "t", 1, (job, result) -> { });
        ScriptedNode.Asked poll = node.next();
        worker.close();
        poll.answer(200, job(3_600));
        assertEquals("{'release':['d']}", node.next().answer(200, "{}").body);
        worker.ended().get();
    }

    @Test
    public void whileTheClientClosesOnlyARunningJobMayCall() throws Exception {
        Client closing = closing(node.builder().closeTimeout(1, TimeUnit.HOURS).build());
        CountDownLatch started = new CountDownLatch(1);
        Semaphore finish = new Semaphore(0);
        closing.work("g", "t", 1, (job, result) -> {
            started.countDown();
            finish.acquire();
            result.add("out", "count " + closing.count("t", 0).get());
        });
        node.next().answer(200, job(3_600));
        started.await();
        Threads.submit(Threads.SHARED, () -> {
            closing.close(); // on the library's thread it does not wait
            return null;
        }).get();
        assertFails("closed", true, closing.publish("t", "late"));
        finish.release();
        node.next().answer(200, "{'counts': [7]}");
        assertFalse(closing.closed().isDone());
        assertEquals("[count 7]", node.next().answer(200, "{}").payloads().toString());
        closing.closed().get();
    }

    @Test
    public void aConflictRunsTheHandlerAgainAndALostAnswerDoesNot() throws Exception {
        AtomicInteger runs = new AtomicInteger();
        client.work("g", "t", 1, (job, result) -> result.add("out", "run " + runs.incrementAndGet()));
        node.next().answer(200, job(3_600));
        assertEquals("[run 1]", node.next().end().payloads().toString());
        assertEquals("[run 1]", node.next().refuse(412, "conflict").payloads().toString());
        assertEquals("[run 2]", node.next().refuse(409, "lost").payloads().toString());
        assertEquals(FETCH + "1&wait=1", node.next().line);
    }

    @Test
    public void anIncrementThatIsRefusedTwiceFailsItsJob() throws Exception {
        String soldOut = "{'error': 'conflict', 'outcome': 'definite', 'detail': 'below 0', 'increment': {'min': 0}}";
        client.work("g", "t", 1, (job, result) -> result.increment("stock", "tea", -1, 0));
        node.next().answer(200, job(3_600));
        node.next().answer(412, soldOut);
        node.next().answer(412, soldOut);
        assertEquals("{'reason':'below 0','fail':['d']}", node.next().answer(200, "{}").body);
    }

    @Test
    public void aCountAsksForTheCommitOfTheJob() throws Exception {
        client.work("g", "t", 1, (job, result) -> client.count("t", 0).get());
        node.next().answer(200, "{'messages': [{'delivery': 'd', 'seq': 7, 'ack_timeout_s': 3600}]}");
        assertEquals("main:7", node.next().answer(200, "{'counts': [1]}").header("Lanyinglog-Seen"));
        node.next().answer(200, "{}");
    }

    @Test
    public void aHandlerThatThrowsStoresNothingAndARemovedGroupEndsTheWorker() throws Exception {
        Worker worker = client.work("g", "t", 1, (job, result) -> {
            result.add("out", "half");
            throw new IOException("no bank");
        });
        node.next().answer(200, job(3_600));
        ScriptedNode.Asked failed = node.next();
        node.script = asked -> asked.refuse(404, "unknown_group");
        assertEquals("{'reason':'java.io.IOException: no bank','fail':['d']}", failed.answer(200, "{}").body);
        assertFails("unknown_group", true, worker.ended());
    }
}
