package lanyinglog;

import com.google.gson.JsonObject;
import java.util.function.Consumer;
import org.jetbrains.annotations.Nullable;

/** The events of a subscription to messages. A gap ends it, so that no application overlooks one. */
final class MessageFeed implements Feed {
    private final Consumer<Message> listener;

    MessageFeed(Consumer<Message> listener) {
        this.listener = listener;
    }

    @Override
    public void accept(String name, JsonObject json) {
        if (name.isEmpty()) {
            listener.accept(new Message(json));
        }
    }

    @Override
    public boolean isReady(Event event) {
        return event.id != null;
    }

    @Override
    public @Nullable LanyingException endsWith(String name, JsonObject json) {
        switch (name) {
            case "lost":
                if (json.has("expired_seq")) {
                    return new LanyingException("trimmed", "messages of some of these topics have expired, up to seq "
                        + json.get("expired_seq") + " of the log " + Json.log(json) + ", and others remain");
                }
                return new LanyingException("trimmed", "the messages " + json.get("first_seq") + " to "
                    + json.get("last_seq") + " of the log " + Json.log(json) + " can't be read any more");
            case "rewound":
                return new LanyingException("rewound", Json.text(json, "message"));
            case "removed":
                return new LanyingException("unknown_log", Json.text(json, "message"));
            default:
                return null;
        }
    }
}
