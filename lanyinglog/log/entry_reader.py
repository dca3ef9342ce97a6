"""Reads a log's committed Raft entries as they are, for an archiver."""

from __future__ import annotations

from typing import NamedTuple

from lanyinglog.errors import NotLeader
from lanyinglog.log.disk_reads import DiskReads
from lanyinglog.log.driver import Driver
from lanyinglog.machine.commands import parse_entry
from lanyinglog.raft.read_index import ReadIndex
from lanyinglog.store.entry_stream import pack_entries
from lanyinglog.store.stored_log import StoredLog

READ_BYTES, READ_ENTRIES = 384 << 10, 512
"""Each takes a thread about a millisecond."""


class CommittedExtent(NamedTuple):
    """The entries that a node has. ``timestamp`` is that of the last one that has any, with or without messages."""

    first: int
    commit: int
    timestamp: int
    last_seq: int


class EntryReader:
    def __init__(self, driver: Driver, store: StoredLog, disk: DiskReads) -> None:
        self._driver = driver
        self._store = store
        self._disk = disk

    async def confirm(self) -> None:
        """Returns when all that was proposed before the call is applied here, or can never be. Raises `NotLeader`.

        A linearizable read is not enough: it leaves out entries in flight, which have their timestamps already.
        """
        core = self._driver.core
        question, proposed = ReadIndex(core.replica), core.replica.journal.last_index
        self._driver.wake()
        while core is self._driver.core and question.may_come:
            if question.is_known and core.applier.machine.applied >= proposed:
                return
            await self._driver.wait_turn()
        raise NotLeader("this node is not the leader", hint=self._driver.core.hooks.leader_hint())

    async def extent(self) -> CommittedExtent:
        """The range of this node's committed entries, with their last timestamp and seq. It includes all that this node
        knew to be committed before the call. Raises `Busy`.
        """
        commit = self._driver.core.replica.engine.commit
        while self._driver.core.applier.machine.applied < commit:
            await self._driver.wait_turn()
        self._disk.check_available()
        machine, journal = self._driver.core.applier.machine, self._driver.core.replica.journal
        newest = range(machine.applied, journal.first_index - 1, -1)
        times = (parse_entry(journal.entry(index).command).timestamp for index in newest)
        timestamp = next(filter(None, times), machine.last_timestamp)  # a new leader's no-op has none
        return CommittedExtent(journal.first_index, machine.applied, timestamp, machine.last_seq)

    async def read(self, *, after: int, last: int) -> tuple[int, bytes]:
        """Some entries after ``after``, packed, and the index at which they end. There are none if the next one is
        trimmed, or not on this disk yet. ``last`` must be committed. Raises `Busy` and `CorruptEntry`.
        """
        self._disk.check_available()
        # Beyond the durable index, the disk may still have the entries of a former leader.
        last = min(last, after + READ_ENTRIES, self._driver.core.replica.journal.durable_index)

        def read() -> tuple[int, bytes]:
            try:
                entries = self._store.entries(after + 1, last, bytes_max=READ_BYTES)
            except KeyError:
                entries = []
            return after + len(entries), pack_entries(entries)

        return await self._disk.run(read, self._disk.check_available)
