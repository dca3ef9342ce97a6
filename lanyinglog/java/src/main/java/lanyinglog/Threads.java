package lanyinglog;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinWorkerThread;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The library's threads. They are daemons and end when idle, so no pool has to be shut down. */
final class Threads {
    /** For tasks whose number their owner limits: one for each stream, and two for each running job. */
    static final Executor SHARED = Executors.newCachedThreadPool(Threads::daemon);
    static final int WAITING_MAX = 10_000;
    private static final int COMPLETERS = 16;
    private static final String NAME = "lanyinglog";

    private Threads() { }

    static Executor pool(int threads, int waitingMax) {
        ThreadPoolExecutor pool = new ThreadPoolExecutor(
            threads, threads, 10, TimeUnit.SECONDS, new LinkedBlockingQueue<>(waitingMax), Threads::daemon);
        pool.allowCoreThreadTimeOut(true);
        return pool;
    }

    /**
     * For completing the application's futures. If all its threads wait for other futures, it adds one. In a plain
     * pool, continuations that wait for further calls would keep those from ever completing.
     */
    static Executor completers() {
        return new ForkJoinPool(COMPLETERS, pool -> {
            ForkJoinWorkerThread thread = new ForkJoinWorkerThread(pool) { };
            thread.setName(NAME);
            return thread;
        }, null, true);
    }

    /** Whether the caller is a handler, a listener or a continuation on a thread of the library. */
    static boolean isOurs() {
        return Thread.currentThread().getName().equals(NAME);
    }

    /** One of ours might wait for itself, and Android's main thread must never wait. */
    static boolean mayWait() {
        return !isOurs() && !"Dalvik".equals(System.getProperty("java.vm.name"));
    }

    /** Runs the task in the pool. The future fails only with a {@link LanyingException}. */
    static <T> CompletableFuture<T> submit(Executor pool, Callable<T> task) {
        CompletableFuture<T> future = new CompletableFuture<>();
        try {
            pool.execute(() -> {
                try {
                    future.complete(task.call());
                } catch (Throwable error) {
                    future.completeExceptionally(LanyingException.of(error));
                }
            });
        } catch (RejectedExecutionException error) {
            future.completeExceptionally(busy());
        }
        return future;
    }

    static LanyingException busy() {
        return new LanyingException("busy", "too many calls are waiting: let some finish");
    }

    static long nowMs() {
        return TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
    }

    /** Doubles from 0.1 s to 13 s. It is partly random, so that a dead node's clients do not return together. */
    static long backoffMs(int failures) {
        long most = 100L << Math.min(failures, 7);
        return ThreadLocalRandom.current().nextLong(most / 2, most);
    }

    private static Thread daemon(Runnable task) {
        Thread thread = new Thread(task, NAME);
        thread.setDaemon(true);
        return thread;
    }
}
