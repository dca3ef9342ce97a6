package lanyinglog;

import static org.junit.Assert.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.stream.Collectors;
import org.junit.Test;

/** Which jobs share a request, and what its failure means for each. */
public class AcknowledgerTest extends Fixture {
    private final List<String> sent = new CopyOnWriteArrayList<>();

    /** Acknowledges b and c while the request of a is in flight. Each request with b fails with {@code failure}. */
    private List<FutureTask<?>> acknowledgeThree(LanyingException failure) throws Exception {
        CompletableFuture<Void> queued = new CompletableFuture<>();
        Acknowledger acknowledger = new Acknowledger(jobs -> {
            String deliveries = jobs.stream().map(Job::text).collect(Collectors.joining());
            sent.add(deliveries);
            queued.join();
            if (failure != null && deliveries.contains("b")) {
                throw failure;
            }
        });
        List<FutureTask<?>> calls = new ArrayList<>();
        for (String name : new String[] {"a", "b", "c"}) {
            Job job = new Job(Json.of("payload", name));
            FutureTask<?> call = new FutureTask<>(() -> acknowledger.acknowledge(job), null);
            Thread thread = new Thread(call);
            thread.start();
            until(() -> thread.getState() == Thread.State.WAITING && !sent.isEmpty());
            calls.add(call);
        }
        queued.complete(null);
        return calls;
    }

    @Test
    public void jobsThatFinishDuringARequestShareTheNext() throws Exception {
        for (FutureTask<?> call : acknowledgeThree(null)) {
            call.get();
        }
        assertEquals("[a, bc]", sent.toString());
    }

    @Test
    public void aLostDeliveryFailsAlone() throws Exception {
        List<FutureTask<?>> calls = acknowledgeThree(new LanyingException("lost", "timed out", true, 409, null));
        assertFails("lost", true, calls.get(1));
        calls.get(2).get();
        assertEquals("[a, b, bc, c]", sent.stream().sorted().collect(Collectors.toList()).toString());
    }

    @Test
    public void aRequestWithoutAnAnswerFailsAllItsJobsAndIsNotRepeated() throws Exception {
        List<FutureTask<?>> calls = acknowledgeThree(new LanyingException("unavailable", "silent", false, 0, null));
        assertFails("unavailable", false, calls.get(1));
        assertFails("unavailable", false, calls.get(2));
        assertEquals("[a, bc]", sent.toString());
    }
}
