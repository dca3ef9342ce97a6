package lanyinglog;

import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.Executor;
import org.jetbrains.annotations.Nullable;

/** A client's open streams, which are paused and resumed together. */
final class Streams {
    final Transport transport;
    final Executor callbacks;
    private final Set<Subscription> open = new HashSet<>();
    private boolean paused;

    Streams(Transport transport, Executor callbacks) {
        this.transport = transport;
        this.callbacks = callbacks;
        transport.onSilence = this::restartIdle;
    }

    synchronized Subscription open(String target, String start, @Nullable String after, Feed feed) {
        Subscription stream = new Subscription(this, target, start, after, feed);
        open.add(stream);
        Threads.SHARED.execute(stream::run);
        return stream;
    }

    Subscription open(String target, Feed feed) {
        return open(target, "", null, feed);
    }

    synchronized void remove(Subscription stream) {
        open.remove(stream);
    }

    synchronized boolean isPaused() {
        return paused;
    }

    synchronized void setPaused(boolean wanted) {
        if (paused != wanted) {
            paused = wanted;
            restartAll();
        }
    }

    synchronized void restartAll() {
        open.forEach(Subscription::restart);
    }

    /** They would take long to notice the silence themselves. */
    private synchronized void restartIdle() {
        open.forEach(Subscription::restartIfIdle);
    }
}
