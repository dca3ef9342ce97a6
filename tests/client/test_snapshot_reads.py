"""`scan` and `get_many` return the rows of one seq, however many pages they take."""

import re
import tempfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.client.table_scenarios import go

import lanyinglog
import lanyinglog.sync
from lanyinglog.client.tables import spool
from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.client.tables.table import TableContext
from lanyinglog.errors import BadRequest, Rewound, StorageFull, Trimmed
from lanyinglog.format.lineage import Era
from lanyinglog.format.tables import Change, Row

KEYS = [f"k{number:04}" for number in range(2_100)]
READS = {
    "scan": lambda table: list(table.scan("k")),
    "get_many": lambda table: list(table.get_many([*KEYS, "k0000+"]).values()),
}
each_read = pytest.mark.parametrize("read", READS.values(), ids=READS)


@pytest.fixture
def client(cluster):
    with lanyinglog.sync.connect(cluster.servers) as connected:
        connected.publish_batch([Change.put("t", key, b"100") for key in KEYS])
        yield connected


@pytest.fixture
def after_first_page(monkeypatch):
    """Takes an async function, which then runs with the table's context when a read has got its first page."""
    actions, read_with_eras = [], TableContext.read_with_eras

    async def read_and_act(context, asked, timeout):
        result = await read_with_eras(context, asked, timeout)
        while actions:
            await actions.pop()(context)
        return result

    monkeypatch.setattr(TableContext, "read_with_eras", read_and_act)
    return actions.append


async def transfer(context):
    changes = [Change.put("t", KEYS[0], b"30"), Change.put("t", KEYS[-1], b"170"), Change.put("t", "other", b"1")]
    changes += [Change.delete("t", KEYS[1]), Change.put("t", "k0000+", b"100", headers={"a": "b"})]
    return await context.publish(changes, (), None)


@each_read
def test_a_batch_between_two_pages_is_read_whole(client, after_first_page, read):
    after_first_page(transfer)
    rows = read(client.table("t"))
    assert [(row.key, row.value) for row in rows[:3]] == [("k0000", b"30"), ("k0000+", b"100"), ("k0002", b"100")]
    assert sum(int(row.value) for row in rows) == 100 * len(KEYS)
    assert rows == read(client.table("t"))


def test_the_async_scan_is_of_one_seq_too(cluster, client, backend, after_first_page):
    async def main(_, table):
        after_first_page(transfer)
        rows = [row async for row in table.scan("k")]
        assert (rows[0].value, rows[-1].value, len(rows)) == (b"30", b"170", len(KEYS))

    go(backend, cluster, main)


def test_get_many_of_a_few_large_rows_is_of_one_seq_and_has_no_other_key(client, after_first_page):
    table, keys = client.table("t"), [KEYS[0], KEYS[5], KEYS[6], KEYS[-1]]
    for key in keys[1:3]:
        table.put(key, bytes(200_000))
    after_first_page(transfer)
    rows = table.get_many(keys)
    assert (list(rows), rows[KEYS[0]].value, rows[KEYS[-1]].value) == (keys, b"30", b"170")


@each_read
def test_a_read_whose_changes_are_trimmed_names_page(cluster, client, after_first_page, read):
    async def transfer_and_trim(context):
        cluster.do(cluster.log.trim, (await transfer(context)).seq + 1)

    after_first_page(transfer_and_trim)
    with pytest.raises(Trimmed, match=r"page\(\)"):
        read(client.table("t"))


@each_read
def test_a_read_whose_first_page_a_restore_has_undone_names_page(client, monkeypatch, read):
    lineages, read_with_eras = [(Era(1, 1), Era(2, 11)), (Era(1, 1),)], TableContext.read_with_eras

    async def in_next_era(context, asked, timeout):
        return (await read_with_eras(context, asked, timeout))._replace(lineage=lineages.pop())

    monkeypatch.setattr(TableContext, "read_with_eras", in_next_era)
    with pytest.raises(Rewound, match=r"page\(\)"):
        read(client.table("t"))


def test_only_a_large_scan_needs_a_temporary_file(client, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert len(list(client.table("t").scan())) == len(KEYS)
    monkeypatch.setattr(spool, "IN_MEMORY_BYTES_MAX", 1_000)
    with pytest.raises(StorageFull, match=r"temporary file.*page\(\)"):
        list(client.table("t").scan())


def test_too_many_changes_name_page(client, after_first_page, monkeypatch):
    monkeypatch.setattr(spool, "RUN_BYTES", 1)
    monkeypatch.setattr(spool, "RUNS_MAX", 2)
    after_first_page(transfer)
    with pytest.raises(BadRequest, match=r"changed during the read.*page\(\)"):
        list(client.table("t").scan())


_KEY = st.text("a\uffff\U0001f600", min_size=1, max_size=2)


@given(st.sets(_KEY), st.lists(st.tuples(_KEY, st.sampled_from([b"", b"new"]))), st.integers(1, 5))
def test_a_spool_yields_what_a_dict_would(keys, writes, rows_in_run):
    rows = [Row(key, b"old", 0, 0, {}) for key in sorted(keys, key=str.encode)]
    changes = [Row(key, value, seq, 0, {}) for seq, (key, value) in enumerate(writes[: spool.RUNS_MAX], 1)]
    newest = {row.key.encode(): row for row in rows + changes}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(spool, "RUN_BYTES", rows_in_run * spool.ROW_OVERHEAD_BYTES)
        patch.setattr(spool, "BLOCK_BYTES", 2 * spool.ROW_OVERHEAD_BYTES)
        patch.setattr(spool, "IN_MEMORY_BYTES_MAX", 50)
        spooled = spool.RowSpool()
        for at in range(0, len(rows), 3):
            spooled.add_page(rows[at : at + 3])
        spooled.add_changes(changes)
        assert list(spooled) == [row for _, row in sorted(newest.items()) if not row.deleted]


def test_paged_reads_have_all_rows(cluster, client, backend):
    async def main(_, table):
        for key in KEYS[5:9]:
            await table.put(key, bytes(200_000))
        assert [row.key async for row in paged_scan(table, linearizable=True)] == KEYS
        assert list(await paged_get(table, ["absent", *reversed(KEYS)], linearizable=True)) == KEYS
        assert await paged_get(table, [], linearizable=True) == {}

    go(backend, cluster, main)


def test_the_code_that_runs_in_nodes_and_pushers_reads_by_pages():
    """A node's own tables have no subscriptions, and a pusher must not fail because retention has overtaken a read."""
    package = Path(lanyinglog.__file__).parent
    files = [file for folder in ("pusher", "client/push", "gateway") for file in (package / folder).rglob("*.py")]
    assert files
    assert [file for file in files if re.search(r"\.(scan\(|get_many\b)", file.read_text())] == []
