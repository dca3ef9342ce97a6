package lanyinglog;

import java.nio.charset.StandardCharsets;
import java.util.Collection;

/** Escapes names for topics and for URLs. */
public final class Names {
    private static final String HEX = "0123456789ABCDEF";

    private Names() { }

    /** A user's or room's name as one token of a topic or of a row's key: {@code a.b} becomes {@code a%2Eb}. */
    public static String topicToken(String name) {
        return escape(name, "-_");
    }

    /** A whole topic, filter or key for a path or a query of {@link Client#http}. */
    public static String inUrl(String name) {
        if (name == null) {
            throw new LanyingException("bad_request", "a name, filter, id or place can't be null");
        }
        return escape(name, "-_.");
    }

    /** OkHttp would resolve the segments that this refuses, and so reach another route. */
    static String segment(String name) {
        if (name.matches("\\.{0,2}")) {
            throw new LanyingException("bad_request", "'" + name + "' is not a valid name");
        }
        return inUrl(name);
    }

    /** Percent-encodes an idempotency key for its header, which can have only ASCII. */
    static String inHeader(String key) {
        return escape(key, "!\"#$&'()*+,-./:;<=>?@[\\]^_`{|}~");
    }

    static String filters(Collection<String> filters) {
        if (filters.isEmpty()) {
            throw new IllegalArgumentException("give at least one filter");
        }
        StringBuilder query = new StringBuilder();
        filters.forEach(filter -> query.append("&filter=").append(inUrl(filter)));
        return query.substring(1);
    }

    /** Java would silently write half a surrogate pair as a question mark. */
    static byte[] utf8(String text) {
        byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
        if (!new String(bytes, StandardCharsets.UTF_8).equals(text)) {
            throw new LanyingException("bad_request", "a text is not valid Unicode: it has half a surrogate pair");
        }
        return bytes;
    }

    private static String escape(String name, String kept) {
        StringBuilder escaped = new StringBuilder();
        for (byte one : utf8(name)) {
            if (one > 0 && (Character.isLetterOrDigit(one) || kept.indexOf(one) >= 0)) {
                escaped.append((char) one);
            } else {
                escaped.append('%').append(HEX.charAt(one >> 4 & 15)).append(HEX.charAt(one & 15));
            }
        }
        return escaped.toString();
    }
}
