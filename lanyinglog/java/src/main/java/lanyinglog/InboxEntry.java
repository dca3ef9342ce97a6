package lanyinglog;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.jetbrains.annotations.Nullable;

/** An unread notification or broadcast. */
public final class InboxEntry {
    private final JsonObject fields;
    private final Push push;

    InboxEntry(JsonObject fields, Push push) {
        this.fields = fields;
        this.push = push;
    }

    /** The id, which the same notification also has when a provider delivers it. */
    public String id() {
        return Json.text(fields, "id");
    }

    /** Its title. */
    public String title() {
        return Json.text(fields, "title");
    }

    /** Its text below the title. */
    public @Nullable String body() {
        return Json.optional(fields, "body");
    }

    /** What a tap should open. */
    public @Nullable String url() {
        return Json.optional(fields, "url");
    }

    /**
     * The providers whose devices it wakes, or null if it wakes all. Leave out another app's entry, and do not confirm
     * it.
     */
    public @Nullable List<String> providers() {
        if (!fields.has("providers")) {
            return null;
        }
        return Json.list(fields, "providers", JsonElement::getAsString);
    }

    /** A copy of all its fields, such as data, category, image, actions and created. */
    public JsonObject json() {
        return fields.deepCopy();
    }

    /** Reports that the app has shown it, which marks it as read. See {@link Push#report(String, String)}. */
    public CompletableFuture<Boolean> confirm() {
        return push.report(id(), "confirmed");
    }

    @Override
    public String toString() {
        return fields.toString();
    }
}
