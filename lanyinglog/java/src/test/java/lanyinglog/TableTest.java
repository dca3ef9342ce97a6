package lanyinglog;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertTrue;

import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import org.junit.Test;

/** Which writes the reads of a table ask for, and how a scan gets the rows of one seq. */
public class TableTest extends Fixture {
    private static final String RESET = "event: reset\nid: scan-5@0000000a\ndata: {}\n\n";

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

    private static String row(String id, String key, long seq, String value) {
        return "id: scan-" + id + "\ndata: {'key': '" + key + "', 'seq': " + seq + ", " + value + "}\n\n";
    }

    /** Answers a scan with a page that is not the last, and returns the watch that follows. */
    private ScriptedNode.Asked watchAfterFirstPage() throws Exception {
        node.next().answer(200, "{'rows': [{'key': 'a', 'seq': 1, 'value': '100'}], 'after': 'a', 'seq': 5}");
        ScriptedNode.Asked watch = node.next();
        assertEquals("GET /v1/watch/t?min_seq=5", watch.line);
        return watch;
    }

    private static String textOf(List<Row> rows) {
        return rows.stream().map(row -> row.key() + "=" + row.text()).collect(Collectors.joining(" "));
    }

    @Test
    public void aScanOfSeveralPagesIsOfOneSeq() throws Exception {
        CompletableFuture<List<Row>> rows = table.scan("");
        watchAfterFirstPage().events(RESET + row("5.YQ", "a", 1, "'value': '100'") + row("5.Yg", "b", 2, "'value': '1'")
            + row("6.Yg", "a", 6, "'value': '30'") + row("7.Yg", "b", 7, "'deleted': true")
            + row("8.Yw", "c", 8, "'value': '170'") + "event: current\ndata: {'seq': 8}\n\n");
        assertEquals("a=30 c=170", textOf(rows.get()));
    }

    @Test
    public void aScanWithALimitBeginsAfterItsKeyAndDoesNotEndWithinABatch() throws Exception {
        CompletableFuture<List<Row>> rows = table.scan("", "0", 2);
        watchAfterFirstPage().events(RESET);
        ScriptedNode.Asked resumed = node.next();
        assertEquals("scan-5@0000000a.MA", resumed.header("Last-Event-ID"));
        resumed.events(row("6.MA", "0", 6, "'value': 'before'") + row("6.Yg", "b", 1, "'value': '100'")
            + row("7.Yg", "a", 7, "'value': '70'") + row("8.Yg", "b", 8, "'value': '30'")
            + row("8.Yw", "c", 2, "'value': '1'"));
        assertEquals("a=70 b=30", textOf(rows.get()));
    }

    @Test
    public void aScanThatRetentionOvertakesNamesPage() throws Exception {
        CompletableFuture<String> message = table.scan("").handle((rows, error) -> error.getMessage());
        watchAfterFirstPage().events(RESET + row("5.YQ", "a", 1, "'value': '100'") + RESET);
        assertTrue(message.get(), message.get().contains("page()"));
    }

    @Test
    public void aScanThatIsTooLargeNamesPage() throws Exception {
        CompletableFuture<String> message = table.scan("").handle((rows, error) -> error.getMessage());
        ScriptedNode.Asked watch = watchAfterFirstPage().events(RESET);
        String value = "'value': '" + String.join("", Collections.nCopies(1 << 20, "x")) + "'";
        for (int i = 0; i < SnapshotRead.BYTES_MAX >> 20; i++) {
            watch.events(row("5.YQ", "k" + i, 1, value));
        }
        assertTrue(message.get(), message.get().contains("32 MiB: read them with page()"));
    }

    @Test
    public void aPageIsOneRequest() throws Exception {
        CompletableFuture<RowPage> page = table.page("p", "p1", 2);
        assertEquals("GET /v1/tables/t?linearizable=true&prefix=p&count=2&after=p1",
            node.next().answer(200, "{'rows': [{'key': 'p2', 'value': 'v'}], 'after': 'p2', 'seq': 5}").line);
        assertEquals("p2=v p2 5", textOf(page.get().rows()) + " " + page.get().after() + " " + page.get().seq());
    }

    @Test
    public void theErrorOfAWriteIsNotWrapped() throws Exception {
        CompletableFuture<Class<?>> type = table.put("k", "v").handle((ack, error) -> error.getClass());
        node.next().refuse(403, "forbidden");
        assertSame(LanyingException.class, type.get());
    }
}
