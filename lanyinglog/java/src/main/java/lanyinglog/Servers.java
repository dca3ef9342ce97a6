package lanyinglog;

import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import okhttp3.ConnectionPool;

/** Which server all calls and streams use, and how long it may be silent. */
final class Servers {
    static final long SILENCE_MS_MIN = 2_500;
    private static final long SILENCE_MS_MAX = 15_000;
    private static final long AVOIDED_MS = 10_000;
    private static final int HEAD_BYTES = 1_000;

    private final List<String> urls;
    private final long silenceMsMin;
    private final long[] avoidedUntilMs;
    private Choice current = new Choice(0, newPool());
    /** The last exchange. Before the first, the link counts as slow: 4 kB/s. */
    private long lastMs = 250;
    private long lastBytes = HEAD_BYTES;

    /** A server, and the connections that are trusted. They tend to die together, as when a phone changes networks. */
    static final class Choice {
        final int server;
        final ConnectionPool pool;
        /** A proxy that hashes it keeps the client at one node, until that fails. */
        final String affinity = UUID.randomUUID().toString().substring(0, 8);

        Choice(int server, ConnectionPool pool) {
            this.server = server;
            this.pool = pool;
        }
    }

    Servers(List<String> urls, long silenceMsMin) {
        this.urls = urls;
        this.silenceMsMin = silenceMsMin;
        avoidedUntilMs = new long[urls.size()];
        Arrays.fill(avoidedUntilMs, Long.MIN_VALUE);
    }

    int count() {
        return urls.size();
    }

    String url(Choice choice) {
        return urls.get(choice.server);
    }

    synchronized Choice current() {
        return current;
    }

    /** Moves on to the next server, unless another request has done so. Returns whether it has moved. */
    synchronized boolean leave(Choice failed, boolean isBroken, boolean isSilent) {
        if (isSilent) {
            avoidedUntilMs[failed.server] = Threads.nowMs() + AVOIDED_MS;
        }
        if (failed != current && (count() == 1 || failed.server != current.server)) {
            return false;
        }
        if (isBroken) {
            closeConnections();
        }
        int step = 1;
        while (step <= count() && avoidedUntilMs[(failed.server + step) % count()] > Threads.nowMs()) {
            step++;
        }
        current = new Choice((failed.server + step) % count(), isBroken ? newPool() : current.pool);
        return true;
    }

    synchronized void noteExchange(int bodyBytes, long tookMs) {
        lastBytes = HEAD_BYTES + bodyBytes;
        lastMs = tookMs;
    }

    /** Twice what such a request should take. The socket hides how much of a body is still on its way. */
    synchronized long silenceMs(int bodyBytes) {
        long expectedMs = Math.max(lastMs, lastMs * (HEAD_BYTES + bodyBytes) / lastBytes);
        return Math.max(silenceMsMin, Math.min(SILENCE_MS_MAX, 2 * expectedMs));
    }

    synchronized void closeConnections() {
        Threads.SHARED.execute(current.pool::evictAll); // Android's main thread must not write to a socket
    }

    private static ConnectionPool newPool() {
        return new ConnectionPool(Transport.CALLS_AT_ONCE, 1, TimeUnit.MINUTES);
    }
}
