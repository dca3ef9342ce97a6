package lanyinglog;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertSame;

import java.util.concurrent.CompletableFuture;
import org.junit.Test;

/** Which writes the reads of a table ask for. */
public class TableTest extends Fixture {
    private final ScriptedNode node = closing(new ScriptedNode());
    private final Table table = closing(node.builder().build()).table("t");

    /** Makes a get and a scan, and checks the parameters of both. */
    private void assertReadsAsk(String parameters, Table reader) throws Exception {
        reader.get("k");
        assertEquals("GET /v1/tables/t/k?format=json&" + parameters, node.next().refuse(404, "no_row").line);
        reader.scan("");
        assertEquals("GET /v1/tables/t?" + parameters + "&count=1000", node.next().answer(200, "{'rows': []}").line);
    }

    private void store(CompletableFuture<Ack> write, long seq) throws Exception {
        node.next().answer(200, "{'acknowledged': 1, 'first_seq': " + seq + ", 'timestamp': 1}");
        write.get();
    }

    @Test
    public void aCausalReadNeedsNoLeaderAndIncludesTheWritesOfBothObjects() throws Exception {
        Table causal = table.causal();
        assertReadsAsk("linearizable=false&min_seq=0", causal);
        store(table.put("k", "v"), 7);
        assertReadsAsk("linearizable=false&min_seq=7", causal);
        store(causal.delete("k"), 9);
        assertReadsAsk("linearizable=false&min_seq=9", causal);
        assertReadsAsk("linearizable=true", table);
    }

    @Test
    public void theErrorOfAWriteIsNotWrapped() throws Exception {
        CompletableFuture<Class<?>> type = table.put("k", "v").handle((ack, error) -> error.getClass());
        node.next().refuse(403, "forbidden");
        assertSame(LanyingException.class, type.get());
    }
}
