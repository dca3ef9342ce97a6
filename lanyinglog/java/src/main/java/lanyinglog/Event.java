package lanyinglog;

import com.google.gson.JsonObject;
import java.io.EOFException;
import java.io.IOException;
import okio.BufferedSource;
import org.jetbrains.annotations.Nullable;

/** A server-sent event. One with an id and no data only moves the position. */
final class Event {
    /** A message has at most 1 MiB, and JSON spells a byte with at most six. */
    private static final int BYTES_MAX = 8 << 20;

    String name = "";
    @Nullable String id;
    @Nullable JsonObject json;
    /** How often the node sends something from now on, or 0 if that does not change. */
    int keepaliveS;

    private Event() { }

    /** Throws at the end of the stream, so half an event is never returned. */
    static Event read(BufferedSource source) throws IOException {
        Event event = new Event();
        StringBuilder text = new StringBuilder();
        for (String line = line(source, BYTES_MAX); !line.isEmpty(); line = line(source, BYTES_MAX - text.length())) {
            int colon = line.indexOf(':');
            String value = line.substring(colon + (line.startsWith(" ", colon + 1) ? 2 : 1));
            if (line.startsWith("event:")) {
                event.name = value;
            } else if (line.startsWith("id:")) {
                event.id = value;
            } else if (line.startsWith("data:")) {
                text.append(value).append('\n');
            } else if (line.matches(": keepalive [0-9]{1,3}")) {
                event.keepaliveS = Integer.parseInt(line.substring(line.lastIndexOf(' ') + 1));
            }
        }
        if (text.length() > 0) {
            event.json = Json.parse(text.toString());
            if (event.json == null) {
                throw new IOException("an event's data is no JSON object");
            }
        }
        return event;
    }

    private static String line(BufferedSource source, int limit) throws IOException {
        try {
            return source.readUtf8LineStrict(limit);
        } catch (EOFException error) {
            if (source.getBuffer().size() > limit) {
                throw new LanyingException("too_large", "an event has more than 8 MiB");
            }
            throw new EOFException("the stream has ended"); // Okio's text would quote a part of a message
        }
    }
}
