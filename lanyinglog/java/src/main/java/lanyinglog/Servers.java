package lanyinglog;

import java.util.Arrays;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.zip.CRC32;
import okhttp3.ConnectionPool;

/** Which server all calls and streams use, and how long it may be silent. */
final class Servers {
    static final long SILENCE_MS_MIN = 2_500;
    private static final long SILENCE_MS_MAX = 15_000;
    private static final long AVOIDED_MS = 10_000;
    private static final int HEAD_BYTES = 1_000;
    /** Each number of nodes up to 7 divides it. */
    private static final int PROXY_SLOTS = 420;

    private final List<String> urls;
    private final long silenceMsMin;
    private final long[] avoidedUntilMs;
    private Choice current = new Choice(0, newPool(), ThreadLocalRandom.current().nextInt(1 << 30));
    /** The last exchange. Before the first, the link counts as slow: 4 kB/s. */
    private long lastMs = 250;
    private long lastBytes = HEAD_BYTES;

    /** A server, and the connections that are trusted. They tend to die together, as when a phone changes networks. */
    static final class Choice {
        final int server;
        final ConnectionPool pool;
        /** A proxy that hashes it keeps the client at one node, until that fails. */
        final long affinity;

        Choice(int server, ConnectionPool pool, long affinity) {
            this.server = server;
            this.pool = pool;
            this.affinity = affinity;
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
        current = new Choice((failed.server + step) % count(), isBroken ? newPool() : current.pool, nextAffinity());
        return true;
    }

    /** The affinity that nginx sends to the next node. A random one could meet a silent node again and again. */
    private long nextAffinity() {
        long affinity = current.affinity;
        long wanted = (proxySlot(affinity) + 1) % PROXY_SLOTS;
        while (proxySlot(affinity) != wanted) {
            affinity++;
        }
        return affinity;
    }

    /** nginx takes bits 16 to 30 of the CRC-32, modulo its number of nodes. */
    private static long proxySlot(long affinity) {
        CRC32 crc = new CRC32();
        crc.update(Names.utf8(Long.toString(affinity)));
        return (crc.getValue() >> 16 & 0x7fff) % PROXY_SLOTS;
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
