package lanyinglog;

import com.google.gson.JsonObject;
import java.util.List;
import org.jetbrains.annotations.Nullable;

/** A page of history. */
public final class Page {
    private final JsonObject fields;

    Page(JsonObject fields) {
        this.fields = fields;
    }

    /** Its messages, the oldest first. A page's size is limited, so there may be fewer than were asked for. */
    public List<Message> messages() {
        return Json.list(fields, "messages", one -> new Message(one.getAsJsonObject()));
    }

    /** The place from which a subscription gets everything after this page. */
    public String next() {
        return Json.text(fields, "after");
    }

    /** Pass it to {@link Client#history(String, int, String)} for older messages, while {@link #hasMore}. */
    public @Nullable String before() {
        return Json.optional(fields, "before");
    }

    /** Whether there may be older messages. */
    public boolean hasMore() {
        return Json.flag(fields, "more");
    }

    /** On the last page, whether retention has removed older messages. */
    public boolean isTrimmed() {
        return Json.flag(fields, "trimmed");
    }
}
