package lanyinglog;

import com.google.gson.JsonObject;
import java.util.List;
import org.jetbrains.annotations.Nullable;

/** A page of a table's rows. */
public final class RowPage {
    private final JsonObject fields;

    RowPage(JsonObject fields) {
        this.fields = fields;
    }

    /** Its rows, sorted by key. A page may have none, even if it is not the last. */
    public List<Row> rows() {
        return Json.list(fields, "rows", row -> new Row(row.getAsJsonObject()));
    }

    /** The rows are exactly as they were after the message with this seq. */
    public long seq() {
        return Json.number(fields, "seq");
    }

    /** Pass it to {@link Table#page} for the next page. It is null on the last page. */
    public @Nullable String after() {
        return Json.optional(fields, "after");
    }
}
