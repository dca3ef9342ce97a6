package lanyinglog;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;

import java.util.Collections;
import org.junit.Test;

/** The fields of an inbox entry. */
public class InboxEntryTest {
    @Test
    public void anEntryHasItsProvidersIfItNamesSome() {
        InboxEntry sold = new InboxEntry(Json.parse("{\"providers\": [\"seller\"]}"), null);
        assertEquals(Collections.singletonList("seller"), sold.providers());
        assertNull(new InboxEntry(Json.parse("{}"), null).providers());
    }
}
