"""A full log can be freed, whatever has filled it: a log of one node on LMDB, with each page size.

A limit on the size of files stands in for the disk. The kernel enforces it, and cuts a write short as a full disk does.
"""

from __future__ import annotations

import errno
import os
import random
import resource
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from gateway.push_port import PUBLIC
from support.encoded_runs import encode_columns

from lanyinglog.errors import Busy, StorageFull
from lanyinglog.format.batch import encode_batch, parse_batch, with_owner
from lanyinglog.format.mqtt_sessions import OpenSession, SessionWill
from lanyinglog.format.owners import token_owner
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import table_topic
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.loop import Loop
from lanyinglog.machine.audit import AuditedChange
from lanyinglog.machine.commands import KIND_ACCESS, KIND_AUDIT, KIND_DELAY, KIND_GROUP
from lanyinglog.machine.delayed import encode_delay
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.members import Members
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.tokens.access import Access, encode_access
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.store import layout, lmdb_store, reserve
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Room

SPACE_BYTES = 64 << 20


class SmallLog:
    def __init__(self, directory: Path, limit: int) -> None:
        self.directory, self._limit = directory, limit
        self.now, self.chance = 0.0, random.Random(1)
        self.start()

    def start(self) -> None:
        self.store = LmdbStore.open(self.directory, node="n1", map_bytes=self._limit)
        self.store.begin_wal()
        members = Members.of({"n1": "n1:1"})
        self.core = LogCore(
            node="n1",
            members=members,
            store=self.store,
            timing=ElectionTiming(),
            uniform=min,
            now=self.now,
            hooks=CoreHooks(),
        )
        self._loop = Loop(self.core)
        self.run(seconds=5)

    def run(self, seconds: int = 0) -> None:
        """Steps the log until it is idle, now and after each of ``seconds``."""
        for self.now in [self.now + second for second in range(seconds + 1)]:
            while self._step() or self._step():
                pass

    def _step(self) -> bool:
        self._loop.step(self.now, round(self.now * 1e9), due=True)
        if (writes := self._loop.next_write(self.now)) is None:
            return False
        try:
            self.store.write(writes)
        except StorageFull:
            self._loop.refused(writes, self.now)
        else:
            self._loop.written(writes, self.now, has_space=self.store.has_capacity())
        return True

    def batch(self, topic: str, values: list[bytes], keys: list[bytes] | None = None) -> bytes:
        return encode_batch(self.chance.randbytes(16), 1, [encode_columns(topic, values, keys)])

    def publish(self, size: int) -> Ticket:
        return self.core.submit(parse_batch(self.batch("orders", [bytes(size)])), self.now)

    def put(self, rows: int, size: int, *, among: int = 1 << 40, user: str = "") -> Ticket:
        keys = [b"%x" % key for key in self.chance.sample(range(among), rows)]
        batch = parse_batch(self.batch(table_topic("carts"), [bytes(size)] * rows, keys))
        return self.core.submit(with_owner(batch, user and token_owner("web", user)), self.now)

    def command(self, kind: int, body: bytes) -> Ticket:
        return self.core.command(kind, body, self.now)

    def number(self) -> int:
        return self.chance.getrandbits(60)

    def name(self) -> str:
        return self.chance.randbytes(30).hex()

    def fill(self, work: Callable[[SmallLog], Ticket], at_once: int) -> list[Ticket]:
        """Does ``work``, with a publish after each round, until the log refuses either."""
        tickets = []
        with suppress(StorageFull):
            while True:
                with suppress(Busy):
                    for _ in range(at_once):
                        tickets.append(work(self))
                self.run()
                with suppress(Busy):
                    tickets.append(self.publish(200_000))
        self.run(seconds=6)
        return tickets

    def check_retention_frees(self) -> None:
        last = self.store.bounds()[1]
        self.core.configure({"messages": 1}, self.now)
        self.run(seconds=15)
        ticket = self.publish(1_000_000)
        self.run(seconds=15)
        assert isinstance(ticket.result, Stored)
        assert self.store.bounds()[0] >= last


def create_with_pages(monkeypatch: pytest.MonkeyPatch, page_bytes: int) -> None:
    """Gives new stores pages of this size. LMDB takes the size from the meta pages of an existing file."""
    open_lmdb = lmdb_store.open_lmdb

    def open_resized(path: str, map_bytes: int, *, lock: bool):
        if not (file := Path(path, layout.DATA_FILE)).exists():
            open_lmdb(path, map_bytes, lock=False).close()
            empty = file.read_bytes()
            metas = [empty[at : at + 256] for at in (0, len(empty) // 2)]
            size = struct.pack("<I", page_bytes)
            file.write_bytes(b"".join((one[:40] + size + one[44:]).ljust(page_bytes, b"\0") for one in metas))
        return open_lmdb(path, map_bytes, lock=lock)

    monkeypatch.setattr(lmdb_store, "open_lmdb", open_resized)


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, page_kib: int, end: str) -> Iterator[SmallLog]:
    """A log with 20 MB of old messages, which has `SPACE_BYTES` until its ``end``."""
    create_with_pages(monkeypatch, page_kib << 10)
    usual = resource.getrlimit(resource.RLIMIT_FSIZE)
    log = SmallLog(tmp_path / "log", SPACE_BYTES if end == "store_bytes_max" else 1 << 30)
    assert log.store._page_bytes == page_kib << 10
    for module in (reserve, lmdb_store):
        monkeypatch.setattr(module, "FULL", {errno.EFBIG})
    if end == "disk":  # unlike a quota, its end can be seen coming
        monkeypatch.setattr(
            os, "fstatvfs", lambda file: SimpleNamespace(f_frsize=1, f_bavail=SPACE_BYTES - os.fstat(file).st_size)
        )
    try:
        if end != "store_bytes_max":
            resource.setrlimit(resource.RLIMIT_FSIZE, (SPACE_BYTES, usual[1]))
        for _ in range(20):
            log.publish(1_000_000)
            log.run()
        yield log
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, usual)
        log.store.close()
        (log.directory / layout.DATA_FILE).unlink()


def delay(log: SmallLog) -> Ticket:
    return log.command(KIND_DELAY, encode_delay(1 << 62, log.number(), log.batch("later", [bytes(2_100)])))


def create_group(log: SmallLog) -> Ticket:
    filters = [log.name() for _ in range(16)]
    return log.command(KIND_GROUP, encode_change("create", log.name(), {"filters": filters, "hold": False}, 1))


def audit(log: SmallLog) -> Ticket:
    return log.command(KIND_AUDIT, AuditedChange("purge", "anna" * 250, "", "", "{}", "{}").encode())


def revoke(log: SmallLog) -> Ticket:
    if not log.core.applier.machine.parts[Access].keys:
        log.command(KIND_ACCESS, encode_access("set", "web", {"public": PUBLIC, "subscribe": ("a",)}))
        log.run()
    return log.command(KIND_ACCESS, encode_access("revoke", "web", log.name()))


def open_session(log: SmallLog) -> Ticket:
    will = SessionWill(log.batch("gone", [bytes(2_100)]), 0)
    log.core.mqtt.submit(OpenSession("", log.name(), False, 3_600, will), None, log.now)
    return log.publish(1)


WORK = {
    "a full queue of messages": (lambda log: log.publish(1_000_000), 30),
    "changing rows": (lambda log: log.put(500, 1_000, among=3_000), 1),
    "new small rows": (lambda log: log.put(5_000, 100), 4),
    "rows of half a page": (lambda log: log.put(800_000 // log.store._page_bytes, log.store._page_bytes // 2), 30),
    "producers": (lambda log: log.publish(1_000), 500),
    "delayed messages": (delay, 500),
    "groups": (create_group, 500),
    "purges": (lambda log: log.core.purge(Purge(log.name(), log.number()), log.now), 50),
    "audit records": (audit, 500),
    "revocations": (revoke, 50),
    "MQTT sessions": (open_session, 200),
}


@pytest.mark.parametrize("end", ["disk", "store_bytes_max"])
@pytest.mark.parametrize("page_kib", [4, 16, 32])
@pytest.mark.parametrize("work", WORK)
def test_a_full_log_stores_what_it_accepted_and_retention_frees_it(log: SmallLog, work: str) -> None:
    tickets = log.fill(*WORK[work])
    assert {type(ticket.result) for ticket in tickets} == {Stored}
    log.check_retention_frees()
    assert log.store.bytes_used() <= SPACE_BYTES


def take_shares(log: SmallLog, size: int, *users: str) -> str:
    """Lets each user put rows until it is refused, and returns the last reason."""
    for user in users:
        with pytest.raises(StorageFull, match="has its share") as refusal:
            while True:
                log.run(seconds=6)
                log.put(100_000 // size, size, user=user)
    return refusal.value.message


@pytest.mark.parametrize(("page_kib", "end"), [(4, "disk"), (4, "quota"), (32, "store_bytes_max")])
@pytest.mark.parametrize(("size", "retained"), [(100, 2 << 20), (400, 2 << 20), (400, 16 << 20), (2_100, 16 << 20)])
def test_users_rows_leave_room_for_messages_and_for_a_user_who_holds_little(log, size: int, retained: int) -> None:
    log.core.configure({"bytes": retained}, log.now)
    take_shares(log, size, "anna", "bob", "carl", "dora")
    assert log.store.room.bytes + reserve.KEPT_BYTES < reserve.RESERVE_BYTES, "0.6.0 took rows up to here"
    tickets = [log.put(1, size, user="emil")]
    for _ in range(40):
        tickets.append(log.publish(500_000))
        log.run(seconds=6)
    assert {type(ticket.result) for ticket in tickets} == {Stored}


@pytest.mark.parametrize(("page_kib", "end"), [(4, "disk"), (4, "store_bytes_max")])
def test_a_large_tree_needs_no_whole_copy_to_be_freed(log: SmallLog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_store, "COPIED_PAGES", 512)
    log.core.configure({"messages": 1}, log.now)
    take_shares(log, 400, "anna", "bob")
    assert log.store.room.free_bytes > SPACE_BYTES // 10
    log.core.configure({"messages": None}, log.now)
    log.fill(lambda log: log.put(50, 400), 1)
    assert 3 * log.store._usage.state > SPACE_BYTES - reserve.RESERVE_BYTES
    log.check_retention_frees()


@pytest.mark.parametrize(("page_kib", "end"), [(4, "store_bytes_max")])
def test_a_user_may_replace_a_row_when_there_is_no_room_for_more(log: SmallLog) -> None:
    log.core.configure({"messages": 1}, log.now)
    with pytest.raises(StorageFull, match="share of the store"):
        while True:
            log.put(1, 400, among=1, user="anna")
            log.put(1, 400, user="anna")
            log.put(250, 400)
            log.run(seconds=6)
    tickets = [log.put(1, size, among=1, user="anna") for size in (400, 300)]
    log.run()
    assert {type(ticket.result) for ticket in tickets} == {Stored}
    with pytest.raises(StorageFull, match="share of the store"):
        log.put(1, 500, among=1, user="anna")


@pytest.mark.parametrize(("page_kib", "end"), [(4, "quota"), (16, "disk"), (32, "store_bytes_max")])
class TestOtherHistories:
    def test_a_full_log_takes_the_deletes_of_a_bulk_call_from_all_over_a_table(self, log: SmallLog) -> None:
        log.fill(*WORK["new small rows"])
        keys = [key for key, _ in log.store.table_scan("carts", [b""], b"", rows_max=1 << 20, bytes_max=1 << 30)]
        log.chance.shuffle(keys)
        assert log.core.storage_full
        for part in (keys[at : at + 2_000] for at in range(0, len(keys), 2_000)):
            log.core.submit(parse_batch(log.batch(table_topic("carts"), [b""] * len(part), part)), log.now)
            log.run(seconds=6)
        assert not log.store.table_sizes()
        log.check_retention_frees()

    def test_a_log_that_rows_alone_have_filled_is_freed_by_deleting_them(self, log: SmallLog) -> None:
        log.core.configure({"messages": 1}, log.now)
        with pytest.raises(StorageFull):
            while True:
                log.run(seconds=6)
                log.put(500, 1_000)
        while rows := log.store.table_scan("carts", [b""], b"", rows_max=256, bytes_max=1 << 20):
            deletes = log.batch(table_topic("carts"), [b""] * len(rows), [key for key, _ in rows])
            log.core.submit(parse_batch(deletes), log.now)
            log.run(seconds=6)
        log.check_retention_frees()

    def test_consumers_cannot_use_up_the_reserve(self, log: SmallLog) -> None:
        log.fill(*WORK["changing rows"])
        with pytest.raises(StorageFull):
            for _ in range(1_000):
                with suppress(Busy):
                    for _ in range(100):
                        create_group(log)
                log.run()
        log.check_retention_frees()

    def test_a_log_with_a_byte_limit_goes_on_in_a_file_that_cannot_grow(self, log: SmallLog) -> None:
        log.fill(*WORK["changing rows"])
        log.core.configure({"bytes": 8 << 20}, log.now)
        log.run(seconds=15)
        for _ in range(200):
            tickets = log.publish(log.chance.randrange(1_000_000)), log.put(100, 1_000, among=3_000)
            log.run(seconds=1)
            assert {type(ticket.result) for ticket in tickets} == {Stored}


@pytest.mark.parametrize("end", ["store_bytes_max"])
@pytest.mark.parametrize("page_kib", [4, 32])
def test_a_log_that_is_stuck_without_a_reserve_recovers_after_a_restart(log: SmallLog) -> None:
    """Releases up to 0.5.0 could leave a log like this."""
    log.store._renew_reserve, log.store.room = lambda: True, Room()
    log.fill(*WORK["changing rows"])
    ticket = log.core.configure({"messages": 1}, log.now)
    log.run(seconds=15)
    assert not isinstance(ticket.result, Stored)
    log.store.close()
    log.start()
    log.check_retention_frees()


@pytest.mark.parametrize(
    ("lists", "longest"), [([], 0), ([[9, 7, 5]], 1), ([[9, 7, 5], [8], [6, 2]], 5), ([range(99, 0, -1)], 10)]
)
def test_contiguous_free_pages_are_found_across_transactions(lists: list[list[int]], longest: int) -> None:
    assert reserve.longest_run(lists, enough=10) == longest
