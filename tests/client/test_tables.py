"""Tables in the async and the blocking client, against real sessions over logs in memory."""

import anyio
import pytest
from client.loopback import PATIENT
from support.client.table_scenarios import go

import lanyinglog
import lanyinglog.sync
from lanyinglog.client.given_jobs import GivenJobs
from lanyinglog.client.read_your_writes import SeenSeqs
from lanyinglog.client.tables.watch import ScanProgress
from lanyinglog.errors import BadRequest, Rewound, StorageFull, Trimmed, Unavailable
from lanyinglog.format.lineage import Era
from lanyinglog.format.tables import RowPage
from lanyinglog.session import tables as served_tables

OLD, RESTORED = (Era(1, 1),), (Era(1, 1), Era(2, 11))


@pytest.fixture
def client(cluster):
    with lanyinglog.sync.connect(cluster.servers) as connected:
        yield connected


def fill(client, count):
    with client.batch() as batch:
        for number in range(count):
            batch.put("t", f"k{number:04}", b"0")


def test_a_row_is_put_read_replaced_and_deleted(cluster, backend):
    async def main(client, table):
        assert await table.get("€") is None
        await table.put("€", b"1")
        ack = await table.put("€", b"2", headers={"unit": "x"})
        assert await table.get("€") == ("€", b"2", ack.seq, ack.timestamp, {"unit": "x"})
        assert [row.key async for row in table.scan()] == ["€"]
        await table.delete("€")
        assert await table.get("€") is None

    go(backend, cluster, main)


def test_concurrent_reads_share_one_connection_and_survive_its_loss(cluster, backend):
    async def main(client, table):
        async def check(number):
            assert (await table.get(f"k{number}")).value == b"%d" % number

        async with client.batch() as batch:
            for number in range(50):
                batch.put("t", f"k{number}", b"%d" % number)
        for _ in range(2):
            before = cluster.proxies[0].connections
            async with anyio.create_task_group() as tasks:
                for number in range(50):
                    tasks.start_soon(check, number)
            assert cluster.proxies[0].connections == before + 1
            cluster.do(cluster.proxies[0].cut)

    go(backend, cluster, main)


def test_many_keys_and_large_values_come_in_pages(client):
    fill(client, 2_100)
    table, keys = client.table("t"), [f"k{number:04}" for number in range(2_100)]
    for key in keys[5:9]:
        table.put(key, bytes(200_000))
    assert list(table.get_many(["absent", *reversed(keys), keys[0]])) == keys
    assert [row.key for row in table.scan()] == keys
    assert [row.key for row in table.scan("k20")] == keys[2_000:]
    page = table.page("k1", after="k1001", limit=2)
    assert ([row.key for row in page.rows], page.after) == (["k1002", "k1003"], "k1003")


def test_a_client_reads_its_own_write_at_another_node_than_one_that_lags(three, monkeypatch):
    monkeypatch.setattr("lanyinglog.session.tables.CATCH_UP_S_MAX", 0.01)
    lagging = three.nodes[1]
    lagging.stays_at, lagging.tables = 0, type(three.log.tables)(lagging)
    with lanyinglog.sync.connect(lagging.address) as writer, lanyinglog.sync.connect(lagging.address) as other:
        assert writer.table("t").get("k", linearizable=False) is None
        ack = writer.table("t").put("k", b"v")
        assert other.table("t").get("k", linearizable=False) is None
        assert writer.table("t").get("k", linearizable=False).seq == ack.seq


@pytest.mark.parametrize(
    "read",
    [lambda table: [table.get("k")], lambda table: table.get_many(["k"]).values(), lambda table: table.scan()],
    ids=["get", "get_many", "scan"],
)
def test_a_default_read_has_another_clients_write_although_its_node_lags(three, monkeypatch, read):
    monkeypatch.setattr("lanyinglog.session.tables.CATCH_UP_S_MAX", 0.01)
    lagging = three.nodes[1]
    lagging.stays_at, lagging.tables = 0, type(three.log.tables)(lagging)
    with lanyinglog.sync.connect(three.servers) as writer, lanyinglog.sync.connect(lagging.address) as reader:
        ack = writer.table("t").put("k", b"v")
        assert reader.table("t").get("k", linearizable=False) is None
        assert [row.seq for row in read(reader.table("t"))] == [ack.seq]


def test_a_read_fails_in_time_if_no_node_answers(cluster):
    with lanyinglog.sync.connect(cluster.servers, timing=PATIENT) as client:
        table = client.table("t")
        table.put("k", b"v")
        cluster.do(cluster.proxies[0].freeze)
        with pytest.raises(Unavailable, match=r"within 0\.1 s"):
            table.get("k", timeout=0.1)
        cluster.do(cluster.proxies[0].thaw)
        assert table.get("k").value == b"v"


def test_a_watch_makes_progress_when_every_wait_is_shorter_than_a_read(cluster, client, backend):
    fill(client, 2_100)

    async def main(_, table):
        keys = []
        async with table.watch() as rows:
            for _ in range(12):
                if len(keys) == 2_100:
                    break
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(rows._wait_rows)
                    for _ in range(3):  # enough to start a read, and too few for its reply
                        await anyio.lowlevel.checkpoint()
                    tasks.cancel_scope.cancel()
                await table.get("k")  # its reply follows the page's
                keys += [(await anext(rows)).key for _ in range(len(rows._rows))]
        assert keys == [f"k{number:04}" for number in range(2_100)]

    go(backend, cluster, main)


def test_a_watch_misses_no_change_during_its_scan_and_repeats_none(client):
    fill(client, 2_100)
    table = client.table("t")
    with table.watch("k") as rows:  # it has the first page now
        table.put("k0001", b"covered by the first page")
        table.put("k1500", b"older than its page")
        table.put("k1500", b"in its page")
        table.delete("k0002")
        table.delete("k2050")
        table.put("other", b"not watched")
        assert not rows.is_current
        seen = list(rows.current())
        assert rows.is_current
        assert [row.value for row in seen if row.key == "k1500"] == [b"in its page"]
        assert [(row.key, row.deleted) for row in seen[-2:]] == [("k0001", False), ("k0002", True)]
        folded = {row.key: row for row in seen}
        assert [row for row in folded.values() if not row.deleted] == list(table.scan("k"))
        with pytest.raises(TimeoutError):
            rows.next_row(timeout=0.05)
        table.put("other", b"not watched")
        ack = table.put("k0001", b"live")
        assert next(rows).seq == ack.seq and rows.is_current


def test_a_watch_of_an_empty_table_is_current_at_once_and_survives_a_lost_connection(cluster, backend):
    async def main(client, table):
        async with table.watch() as rows:
            assert rows.is_current and [row async for row in rows.current()] == []
            for value in (b"1", b"2"):
                await table.put("k", value)
                assert (await anext(rows)).value == value
                cluster.do(cluster.proxies[0].cut)

    go(backend, cluster, main)


@pytest.mark.parametrize("has_callback", [True, False])
def test_a_watch_that_retention_overtakes_resets_and_scans_again(cluster, client, has_callback):
    table, cache = client.table("t"), {}
    table.put("gone", b"1")
    with table.watch(on_reset=cache.clear if has_callback else None) as rows:
        cache.update({row.key: row.value for row in rows.current()})
        table.delete("gone")
        cluster.do(cluster.log.trim, table.put("kept", b"2").seq + 1)
        if not has_callback:
            with pytest.raises(Trimmed):
                next(rows)
            assert not rows.is_current
        assert next(rows).key == "kept" and rows.is_current
        assert cache == ({} if has_callback else {"gone": b"1"})


def test_a_restore_between_two_pages_ends_the_scan_if_it_undoes_the_first():
    for seq, is_undone in ((10, False), (11, True)):
        scan = ScanProgress()
        scan.add(RowPage([], seq, "m"), OLD)
        try:
            scan.add(RowPage([], 20), RESTORED)
        except Rewound:
            assert is_undone
        assert scan.is_done != is_undone


def test_a_read_does_not_wait_for_seqs_that_a_restore_has_undone():
    seen = SeenSeqs()
    seen.note(OLD, 15)
    assert (seen.min_seq(OLD), seen.min_seq(RESTORED)) == (15, 10)
    seen.note(RESTORED, 12)
    assert (seen.min_seq(OLD), seen.min_seq(RESTORED)) == (None, 12)


def test_a_put_that_the_cluster_rejects_fails_no_call_in_the_same_batch(cluster, monkeypatch):
    submit, outcomes = cluster.log.submit, {}

    def reject_full(batch, **named):
        if any(run.topic == "$table.full" for run in batch.runs):
            raise StorageFull("tables are full")
        return submit(batch, **named)

    async def main(client, table):
        async def call(name, function, *arguments):
            try:
                outcomes[name] = bool(await function(*arguments))
            except StorageFull:
                outcomes[name] = False

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call, "publish", client.publish, "a", b"1")
            tasks.start_soon(call, "put", client.table("full").put, "k", b"1")
            tasks.start_soon(call, "delete", table.delete, "k")

    monkeypatch.setattr(cluster.log, "submit", reject_full)
    go("asyncio", cluster, main)
    assert outcomes == {"publish": True, "put": False, "delete": True}


@pytest.mark.parametrize(
    ("call", "kind", "text"),
    [
        (lambda client: client.table("a b"), BadRequest, "a table's name"),
        (lambda client: client.table("t").put("k", b""), BadRequest, "delete it instead"),
        (lambda client: client.table("t").put("k", 5), TypeError, "must be bytes"),
        (lambda client: client.table("t").put("k", b"v", headers=["a"]), TypeError, "headers must be"),
        (lambda client: client.table("t").put("k", bytes(300_000)), BadRequest, "at most 262144"),
        (lambda client: client.table("t").get("k" * 401), BadRequest, "401 bytes"),
        (lambda client: client.table("t").get(b"k"), TypeError, "must be text"),
        (lambda client: client.table("t").get(["k"]), TypeError, "must be text"),
        (lambda client: client.table("t").get_many("k"), TypeError, "use get"),
        (lambda client: client.table("t").get("k", min_seq=-1), BadRequest, "min_seq"),
        (lambda client: client.table("t").page(limit=0), BadRequest, "1 to 1000 rows"),
        (lambda client: client.table("t").delete(""), BadRequest, "is empty"),
        (lambda client: next(client.table("t").watch()), BadRequest, "write `with table.watch"),
        (lambda client: client.batch().put("t", "k", b"v"), BadRequest, "end of its block"),
    ],
)
def test_bad_input_is_named(client, call, kind, text):
    with pytest.raises(kind, match=text):
        call(client)


def test_linearizable_reads_in_quick_succession_share_a_connection_and_survive_its_loss(cluster, backend):
    async def main(client, table):
        await table.put("k", b"1")
        for _ in range(2):
            await table.get("k")
        before = cluster.proxies[0].connections
        for _ in range(10):
            await table.get("k")
        assert cluster.proxies[0].connections == before
        cluster.do(cluster.proxies[0].cut)
        assert (await table.get("k")).value == b"1"

    go(backend, cluster, main)


# ------------------------------------------------------------------------------------- what a reader has been given
def record_reads(monkeypatch):
    """The ``min_seq`` of each get or scan that reaches a node."""
    seqs, read_now = [], served_tables.read_now

    def recording(asked, *others):
        seqs.append(asked.min_seq)
        return read_now(asked, *others)

    monkeypatch.setattr(served_tables, "read_now", recording)
    return seqs


def test_a_read_asks_for_the_commit_of_a_message_but_not_for_what_a_subscription_has_skipped(
    cluster, client, monkeypatch
):
    seqs = record_reads(monkeypatch)
    client.publish_batch([("orders", b"1"), ("other", b"2")])
    with lanyinglog.sync.connect(cluster.servers) as reader, reader.subscribe("orders") as messages:
        next(messages)
        reader.table("t").get("k", linearizable=False)
    assert seqs == [1]


@pytest.mark.parametrize(
    ("log", "lineage", "has_leader", "min_seq"),
    [
        pytest.param("main", OLD, True, 1, id="a job of main"),
        pytest.param("main", RESTORED, True, 0, id="of a restored copy"),
        pytest.param("main", (), True, 0, id="of an unknown cluster"),
        pytest.param("work", OLD, True, 2, id="of an additional log"),
        pytest.param("work", OLD, False, 0, id="of an additional log, while main has no leader"),
        pytest.param("work", RESTORED, True, 0, id="of another cluster's additional log"),
    ],
)
def test_a_handlers_read_includes_its_job_through_any_client_of_that_cluster(
    cluster, client, monkeypatch, log, lineage, has_leader, min_seq
):
    async def main(_, table):
        given = GivenJobs()
        given.note(log, lineage, 1, lineage)
        given.enter()
        await table.get("k", linearizable=False)

    cluster.nodes[0].announced_eras = OLD
    fill(client, 2)
    if not has_leader:
        cluster.lead(None)
    seqs = record_reads(monkeypatch)
    go("trio", cluster, main)
    assert seqs == [min_seq]


def test_only_a_causal_read_is_answered_by_a_node_that_is_cut_off(cluster, client):
    fill(client, 1)
    cluster.do(cluster.cut_off, 0)
    cluster.lead(None)
    with lanyinglog.sync.connect(cluster.servers) as reader:
        with pytest.raises(Unavailable, match="linearizable=False"):
            reader.table("t").get("k0000", timeout=0.1)
        assert reader.table("t").get("k0000", linearizable=False).value == b"0"
