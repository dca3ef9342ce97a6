"""A table equals the fold of its history, whether its rows are in memory, on disk, trimmed or from a snapshot."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from simulator.memory_store import MemoryDisk, MemoryStore
from support.encoded_runs import encode_columns
from support.log import one_log
from support.log.table_log import KEYS, NAMES, TableLog, batch_of, send_snapshot
from support.work_count import lines_run

from lanyinglog.errors import BadBatch, StorageFull, StoreError
from lanyinglog.format import tables
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import ALL_KEYS, Change, KeySet
from lanyinglog.log import trimmer
from lanyinglog.log.tables import limits as table_limits
from lanyinglog.log.tables.applied import GetQuery, ScanQuery
from lanyinglog.log.tables.reader import INLINE_ROWS_MAX, TableReader
from lanyinglog.machine.commands import (
    KIND_BATCH,
    KIND_GROUP,
    KIND_LEVEL,
    KIND_TRANSACTION,
    encode_entry,
    join_transaction,
)
from lanyinglog.machine.compaction import RetentionState
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.machine.transaction import Preconditions
from lanyinglog.store import layout
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.table_rows import key_prefix
from lanyinglog.store.types import Writes
from lanyinglog.wire.fields import SEQ_MAX


@pytest.mark.parametrize(("seed", "is_real"), [(1, True), (2, False), (3, False)])
def test_a_table_equals_the_fold_of_its_history(
    seed: int, is_real: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    def new_store(number: int) -> StoredLog:
        made = LmdbStore.open(tmp_path / str(number), node="n1") if is_real else MemoryStore(MemoryDisk())
        request.addfinalizer(made.close)
        return made

    store, chance = new_store(0), random.Random(seed)
    store.write(Writes(joined=True))
    monkeypatch.setattr(one_log, "MemoryStore", lambda disk: store)
    log = TableLog()
    log.core.configure({"messages": 10}, log.now)

    def change() -> Change:
        name, key = chance.choice(NAMES), chance.choice(KEYS)
        value, headers = chance.randbytes(chance.randint(1, 9)), chance.choice([None, {"h": "1"}])
        ordinary = Change("t", value, key.encode(), None)
        return chance.choice([tables.delete(name, key), ordinary, *[tables.put(name, key, value, headers)] * 2])

    sent = [log.change(change())]
    for step in range(1, 61):
        sent.append(log.change(*(change() for _ in range(chance.randint(1, 6)))))
        log.core.submit(parse_batch(chance.choice(sent)), log.now)  # a retry must not bring an old value back
        log.turn(chance.choice([0, 0, 0, 2]))
        if step % 20 == 0:
            assert store.bounds()[0] > 1, "the log is trimmed"
            source, store = store, new_store(step)
            send_snapshot(source, store)
        if step % 20 == 0 or chance.random() < 0.1:
            log.start()
        log.check(limit=chance.choice([1, 2, 100]))


def test_a_read_is_exact_although_checkpoints_are_written_between_its_steps() -> None:
    log = TableLog()
    log.change(tables.put("t", "a", b"1"), tables.put("t", "b", b"1"))
    query, since = ScanQuery("t", ALL_KEYS, b"", 10), log.tables.unwritten
    stored = query.read(log.store)
    for change in (tables.delete("t", "a"), tables.put("t", "c", b"2")):
        log.change(change)
        log.checkpoint()
    assert log.tables.overlay(query, stored, since).rows == sorted(log.model["t"].values())


@pytest.mark.parametrize("count", [INLINE_ROWS_MAX - 1, INLINE_ROWS_MAX, INLINE_ROWS_MAX + 1, 3 * INLINE_ROWS_MAX])
@pytest.mark.parametrize("limit", [INLINE_ROWS_MAX, INLINE_ROWS_MAX + 1, 1_000])
@pytest.mark.trio
async def test_only_a_long_scan_needs_a_thread_and_is_exact_although_rows_change_meanwhile(
    count: int, limit: int
) -> None:
    threads = []

    async def in_thread(read: Callable[[], object], _: object) -> object:
        threads.append(read)
        log.change(tables.put("t", "a000", b"2"), tables.put("t", "b001", b"2"))
        log.checkpoint()
        return read()

    log = TableLog()
    log.change(*(tables.put("t", f"{'ab'[number % 2]}{number:03}", b"1") for number in range(count)))
    log.checkpoint()
    reader = TableReader(log, log.store, SimpleNamespace(run=in_thread, check_available=lambda: None))
    page = await reader.scan("t", KeySet((b"a", b"b")), after=b"", limit=limit)
    assert page.rows == sorted(log.model["t"].values())[:limit]
    assert (page.after is None) == (count < limit)
    assert len(threads) == (count >= INLINE_ROWS_MAX and limit > INLINE_ROWS_MAX)


def test_a_scan_costs_the_same_however_many_other_rows_are_unwritten() -> None:
    """While a fleet of MQTT devices connected, their scans for retained messages took half of a node's time."""

    def work(count: int) -> int:
        log, query = TableLog(), ScanQuery("t", KeySet((b"005",)), b"", 100)
        log.change(*(tables.put("t", f"{number:04}", b"1") for number in range(count)))
        assert len(log.tables.read(query).rows) == 10
        log.change(tables.put("t", "005x", b"2"))
        assert log.tables.unwritten.count == count + 1
        return lines_run(lambda: log.tables.read(query))

    assert work(1_000) <= work(100) * 1.1


def test_a_checkpoint_that_is_being_written_stays_visible() -> None:
    log = TableLog()
    log.checkpoint()
    log.change(tables.put("t", "a", b"1"))
    log.core.begin_write(checkpoint=True)
    assert not log.store.table_sizes()
    log.check(limit=10)


@pytest.mark.parametrize("is_written", [False, True])
def test_a_page_ends_at_its_size(is_written: bool) -> None:
    log = TableLog()
    log.checkpoint()
    log.change(*(tables.put("t", key, bytes(tables.PAGE_BYTES * 2 // 3)) for key in "abc"))
    if is_written:
        log.checkpoint()
    for query in (GetQuery("t", [b"a", b"b", b"c"]), ScanQuery("t", ALL_KEYS, b"", 10)):
        page = log.tables.read(query)
        assert ([row.key for row in page.rows], page.after) == (["a", "b"], "b")


def test_at_a_limit_puts_are_refused_and_deletes_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_limits, "TABLES_BYTES_MAX", 1_000)
    monkeypatch.setattr(table_limits, "TABLES_MAX", 2)
    log = TableLog()
    log.change(tables.put("t", "a", b"1"), tables.put("tt", "a", b"1"))
    with pytest.raises(StorageFull, match="at most 2 tables"):
        log.change(tables.put("t.u", "a", b"1"))
    log.change(tables.put("t", "b", bytes(1_000)))
    for _ in ("in memory", "on disk"):
        with pytest.raises(StorageFull, match="limit of 1000 bytes"):
            log.change(tables.put("t", "c", b"1"))
        log.checkpoint()
    log.change(tables.delete("t", "b"), tables.delete("tt", "a"))
    log.checkpoint()
    log.change(tables.put("t.u", "a", b"1"))
    log.check(limit=10)


def test_a_leader_keeps_entries_for_a_follower_until_they_outweigh_the_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trimmer, "UNLIMITED_EXCESS_BYTES_MAX", 0)
    log = TableLog()
    log.change(tables.put("t", "a", bytes(100_000)))
    for _ in range(5):
        log.change(Change("t", b"1", b"k", None))
    log.checkpoint()
    last, kept = log.store.applied(), log.core.applier.trimmer
    kept.step(last - 4, bytes_added=0)
    kept.checkpointed(last, RetentionState(last - 1, SEQ_MAX))
    assert kept.goal(last_index=last, held=last - 3) == last - 3


def test_a_damaged_row_is_an_error_and_never_a_wrong_value() -> None:
    log = TableLog()
    log.change(tables.put("t", "a", b"1"), tables.put("t", "b", b"1"))
    log.checkpoint()
    rows, key = log.disk.tables[layout.ROWS], key_prefix("t") + b"b"
    rows[key] = rows[key][:-1] + b"2"
    for query in (GetQuery("t", [b"b"]), ScanQuery("t", ALL_KEYS, b"", 10)):
        with pytest.raises(StoreError, match="fails its CRC32C"):
            log.tables.read(query)


@pytest.mark.parametrize("damaged", [b"b.0", b"b.9", b"a"])
def test_a_row_whose_key_is_damaged_is_not_reported_as_absent(damaged) -> None:
    log = TableLog()
    log.change(tables.put("t", "b.5", b"1"))
    log.checkpoint()
    rows = log.disk.tables[layout.ROWS]
    rows[key_prefix("t") + damaged] = rows.pop(key_prefix("t") + b"b.5")
    for query in (GetQuery("t", [b"b.5"]), ScanQuery("t", ALL_KEYS, b"b.4", 10)):
        with pytest.raises(StoreError, match="fails its CRC32C"):
            log.tables.read(query)


def apply(machine: StateMachine, kind: int, body: bytes) -> object:
    return machine.apply(machine.applied + 1, encode_entry(1, [(kind, body)])).results[0]


def machine_at(level: int) -> StateMachine:
    machine = StateMachine()
    apply(machine, KIND_LEVEL, encode_level(level, "test"))
    return machine


@pytest.mark.parametrize(("level", "rows"), [(8, 0), (9, 1)])
def test_messages_become_rows_from_level_9_on(level: int, rows: int) -> None:
    machine = machine_at(level)
    assert isinstance(apply(machine, KIND_BATCH, batch_of([tables.put("t", "a", b"1")])), Stored)
    assert machine.table_changes.count == rows


def test_only_a_transaction_that_commits_changes_a_table() -> None:
    machine = machine_at(9)
    apply(machine, KIND_GROUP, encode_change("create", "g", {"filters": ["jobs"]}, 1))
    apply(machine, KIND_BATCH, batch_of([Change("jobs", b"1", b"k", None)]))
    settles = Preconditions([("g", machine.groups.table["g"].number, 1)]).encode()
    for key in ("first", "second"):
        apply(machine, KIND_TRANSACTION, join_transaction(settles, batch_of([tables.put("t", key, b"1")])))
    assert list(machine.table_changes.rows["t"]) == [b"first"]


@pytest.mark.parametrize(
    "run",
    [
        encode_columns("$table.t", [b"1"]),
        encode_in_parts("$table.t", [b"1", b"1"], [b"a", None]),
        encode_in_parts("$table.t", [b"1"], [bytes(tables.KEY_BYTES_MAX + 1)]),
        encode_in_parts("$table.t", [b"1"], [b"a"], compression=CODEC_ZSTD),
        encode_in_parts("$table.é", [b"1"], [b"a"]),
    ],
    ids=["no keys", "a missing key", "a long key", "compressed", "a bad name"],
)
def test_apply_refuses_the_whole_batch_of_a_change_that_it_cannot_store(run: bytes) -> None:
    batch = encode_batch(bytes(16), 1, [encode_in_parts("$table.t", [b"1"], [b"good"]), run])
    machine = machine_at(9)
    assert isinstance(apply(machine, KIND_BATCH, batch), BadBatch)
    assert (machine.last_seq, machine.table_changes.count) == (0, 0)


def test_no_work_grows_with_the_rows_of_a_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def work(count: int) -> list[int]:
        store = LmdbStore.open(tmp_path / str(count), node="n1")
        try:
            store.write(Writes(joined=True))
            monkeypatch.setattr(one_log, "MemoryStore", lambda disk: store)
            log = TableLog()
            log.change(*(tables.put("t", f"{number:04}", b"1") for number in range(count)))
            log.checkpoint()
            steps: list[Callable[[], object]] = [
                lambda: log.change(tables.put("t", "0050", b"2")),
                lambda: log.tables.read(GetQuery("t", [b"0007"])),
                lambda: log.tables.read(ScanQuery("t", KeySet((b"005",)), b"", 100)),
                lambda: store.table_sizes(log.tables.unwritten_rows()),
                log.checkpoint,
                log.start,
            ]
            return list(map(lines_run, steps))
        finally:
            store.close()

    for few, many in zip(work(100), work(1_000), strict=True):
        assert many <= few * 1.1
