"""What one owner can take of the tables, and which deletes a full disk takes."""

from __future__ import annotations

import random
from collections import Counter
from itertools import count

import pytest
from simulator.memory_store import MemoryDisk, MemoryStore
from support.log import one_log
from support.log.table_log import TableLog, batch_of, send_snapshot

from lanyinglog.errors import Busy, StorageFull
from lanyinglog.format import tables
from lanyinglog.format.batch import parse_batch, with_owner
from lanyinglog.format.owners import token_owner
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import Change
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.tables import limits as table_limits
from lanyinglog.log.tables.applied import GetQuery
from lanyinglog.machine.commands import KIND_DELAY
from lanyinglog.machine.delayed import encode_delay
from lanyinglog.store.table_rows import ROW_EXTRA_BYTES
from lanyinglog.store.types import Writes

ANNA, ANNABEL = token_owner("web", "anna"), token_owner("web", "annabel")
_numbers = count(1_000)


def owned(owner: str, *changes: Change):
    return with_owner(parse_batch(batch_of(changes, next(_numbers))), owner)


def queue(log: TableLog, owner: str, *changes: Change) -> Ticket:
    return log.core.submit(owned(owner, *changes), log.now)


def write(log: TableLog, owner: str, *changes: Change) -> None:
    ticket = queue(log, owner, *changes)
    log.turn()
    assert isinstance(ticket.result, Stored)


def delay(log: TableLog, owner: str, *changes: Change) -> None:
    log.core.check_topics(batch := owned(owner, *changes))
    log.core.command(KIND_DELAY, encode_delay(1 << 62, next(_numbers), batch.encoded), log.now)
    log.turn()
    log.start()


@pytest.mark.parametrize("send", [write, queue, delay], ids=["applied", "in flight", "delayed"])
def test_a_user_cannot_take_all_tables(monkeypatch, send) -> None:
    monkeypatch.setattr(table_limits, "TABLES_MAX", 20)
    log = TableLog()
    with pytest.raises(StorageFull, match="its share of the log's 20 tables: it holds 9"):
        for number in range(20):
            send(log, ANNA, tables.put(f"t{number}", "a", b"1"))
    write(log, ANNA, tables.put("t0", "b", b"1"))
    write(log, ANNABEL, tables.put("other", "a", b"1"))
    write(log, "", *(tables.put(f"backend{number}", "a", b"1") for number in range(10)))
    with pytest.raises(StorageFull, match="at most 20 tables"):
        write(log, "", tables.put("more", "a", b"1"))
    write(log, "", tables.put("push.inbox", "a", b"1"))


@pytest.mark.parametrize("send", [write, delay])
def test_deletes_create_no_table(monkeypatch, send) -> None:
    monkeypatch.setattr(table_limits, "TABLES_MAX", 5)
    log = TableLog()
    send(log, ANNA, *(tables.delete(f"t{number}", "a") for number in range(9)))
    write(log, "", tables.put("orders", "a", b"1"))


@pytest.mark.parametrize("limit", ["tables", "store"])
def test_a_user_cannot_take_all_bytes_of_rows(monkeypatch, limit: str) -> None:
    if limit == "tables":
        monkeypatch.setattr(table_limits, "TABLES_BYTES_MAX", 100_000)
    else:
        monkeypatch.setattr(MemoryStore, "bytes_max", lambda _: 300_000)
    log = TableLog()
    for _ in range(30):  # replacing a row takes nothing
        write(log, ANNA, tables.put("t", "0", bytes(4_900)))
        log.checkpoint()
    for number in range(1, 9):
        write(log, ANNA, tables.put("t", str(number), bytes(4_900)))
    for _ in ("in memory", "on disk"):
        with pytest.raises(StorageFull, match="its share of the log's 100000 bytes of rows"):
            write(log, ANNA, tables.put("t", "9", bytes(4_900)))
        log.checkpoint()
    write(log, ANNABEL, tables.put("t", "0", bytes(4_900)))
    log.checkpoint()
    write(log, ANNA, tables.put("t", "9", bytes(1_000)))


def test_the_sizes_of_owners_follow_their_rows_through_trims_snapshots_and_restarts(monkeypatch) -> None:
    store, chance, model = MemoryStore(MemoryDisk()), random.Random(1), {}
    store.write(Writes(joined=True))
    monkeypatch.setattr(one_log, "MemoryStore", lambda disk: store)
    log = TableLog()
    log.core.configure({"messages": 10}, log.now)
    for step in range(1, 121):
        owner, name, key = chance.choice(["", ANNA, ANNABEL]), chance.choice(["t", "tt"]), chance.choice("abc")
        value = chance.choice([b"", chance.randbytes(chance.randint(1, 9))])
        write(log, owner, Change(tables.table_topic(name), value, key.encode(), {"h": "1"} if value else None))
        model[name, key] = owner, value
        log.turn(chance.choice([0, 0, 2]))
        if step % 30 == 0:
            source, store = store, MemoryStore(MemoryDisk())
            send_snapshot(source, store)
            log.start()
        if step % 5 == 0:
            log.checkpoint()
            expected = Counter()
            for (name, key), (owner, value) in model.items():
                rows = log.tables.read(GetQuery(name, [key.encode()])).rows
                assert [(row.value, row.headers) for row in rows] == ([(value, {"h": "1"})] if value else [])
                if owner and value:
                    expected[owner, name] += len(owner + key) + len(value) + 5 + ROW_EXTRA_BYTES
            assert {(owner, name): size.bytes for owner, name, size in store.owned_page(("", ""), 9)} == expected
            assert store.owned_sizes(ANNA).keys() == {name for owner, name in expected if owner == ANNA}


def test_a_full_disk_takes_only_deletes_that_free_space_and_few_at_a_time(monkeypatch) -> None:
    monkeypatch.setattr(table_limits, "DELETES_WHEN_FULL_MAX", 3)
    log = TableLog()
    write(log, "", *(tables.put("t", key, b"1") for key in "abcdefgh"))
    log.checkpoint()
    log.core.storage_full = True
    refused = {
        "reads continue$": [tables.delete("t", "a"), tables.put("t", "z", b"1")],
        "up to 3 rows at a time": [tables.delete("t", key) for key in "abcd"],
        "rows that exist": [tables.delete("t", key) for key in "axy"],
    }
    for why, changes in refused.items():
        with pytest.raises(StorageFull, match=why):
            queue(log, "", *changes)
    first = queue(log, ANNA, *(tables.delete("t", key) for key in "abc"))
    with pytest.raises(Busy):
        queue(log, "", tables.delete("t", "d"))
    log.turn()
    log.checkpoint()
    write(log, "", tables.delete("t", "d"))
    assert isinstance(first.result, Stored) and log.store.table_sizes(log.tables.unwritten_rows())["t"].rows == 4
