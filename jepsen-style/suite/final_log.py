"""Reads the data files of the stopped nodes after a run, and compares the replicas.

The checkers use the `FinalLog`, which maps each seq to a message id and a timestamp. It is built from one node's
entries. `compare` checks every other node against that one, entry by entry: index, term, bytes, and the result of
applying it. So it is the log of every node, or there is a finding.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import Message, decode_run
from lanyinglog.format.groups import DEAD
from lanyinglog.format.rooms import ROOMS_TOPIC
from lanyinglog.format.tables import Row, table_of
from lanyinglog.machine.state_machine import locate_runs
from lanyinglog.machine.tokens.access import AUDIT_TOPIC
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Entry, EntryRecord
from suite import order_book
from suite.history import TABLES
from suite.message_ids import identify

PUSH_TOPICS = ("$push.notify", "$push.receipts", "$table.push.inbox")
READ_BYTES = 8 << 20
DIFFERENCES_MAX = 5
"""Only the first differences of a node are reported."""


@dataclass(slots=True)
class FinalLog:
    """The log. Message ``seq`` has the id ``identities[seq - 1]``, or -1 if no workload wrote it, and ``timestamps[seq
    - 1]``."""

    identities: array[int] = field(default_factory=lambda: array("q"))
    timestamps: array[int] = field(default_factory=lambda: array("q"))
    dead_letters: dict[int, tuple[str, int]] = field(default_factory=dict)
    """Dead letters by their own seq: the group that gave up a message, and its seq. `>` does not match them."""
    reserved_seqs: set[int] = field(default_factory=set)
    """The seqs of audit messages, of rows, and of the topics of push, which `>` does not match either."""
    push_messages: list[Message] = field(default_factory=list)
    """Those of `PUSH_TOPICS`."""
    rows: dict[str, list[Row]] = field(default_factory=dict)
    """All changes of the workloads' tables, by table."""
    memberships: list[Row] = field(default_factory=list)
    """All changes of the table of rooms."""
    entries: int = 0
    terms: int = 0
    has_blocks: bool = False

    @property
    def last_seq(self) -> int:
        return len(self.identities)

    def hides(self, start: int, stop: int) -> bool:
        """Whether `>` matches none of the messages from ``start`` up to, but excluding, ``stop``."""
        return bool(self.dead_letters or self.reserved_seqs) and all(
            seq in self.dead_letters or seq in self.reserved_seqs for seq in range(start, stop)
        )

    def add(self, identity: int, timestamp: int) -> None:
        """Adds the next message."""
        self.identities.append(identity)
        self.timestamps.append(timestamp)

    def add_message(self, message: Message) -> None:
        """Adds the next message, with all that the checkers need of it."""
        found = identify(message.topic, message.payload)
        if message.topic.startswith(DEAD):
            letter = message.topic.removeprefix(DEAD), int(message.headers["dead-seq"])
            self.dead_letters[message.seq] = letter
        elif message.topic == AUDIT_TOPIC or message.topic.startswith(("$push.", "$table.push.")):
            self.reserved_seqs.add(message.seq)
        elif (table := table_of(message.topic)) in (*TABLES, order_book.TABLE):
            self.reserved_seqs.add(message.seq)
            self.rows.setdefault(table, []).append(Row.of(message))
        if message.topic in PUSH_TOPICS:
            self.push_messages.append(message)
        elif message.topic == ROOMS_TOPIC:
            self.memberships.append(Row.of(message))
        self.add(-1 if found is None else found, message.timestamp)


def final_log_of(messages: Sequence[tuple[int, int]]) -> FinalLog:
    """The messages of a log with these pairs ``(id, timestamp)``."""
    final_log = FinalLog()
    for identity, timestamp in messages:
        final_log.add(identity, timestamp)
    return final_log


UNREADABLE = 0
"""Stands for an entry's index if the file, or an entry in it, can't be read."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A difference between two nodes' data files, or (`UNREADABLE`) a file that can't be read."""

    node: str
    other: str
    index: int
    description: str


class DataFile:
    """One node's log, open for reading. The node must be stopped."""

    def __init__(self, node: str, directory: Path, *, cluster: str) -> None:
        self.node = node
        self._store = LmdbStore.open(directory, node=node, cluster=cluster, log=directory.name, create=False)
        self.first, self.last = self._store.bounds()
        self.applied = self._store.applied()
        self.has_blocks = self._store.has_blocks()

    def pairs(self, first: int, last: int) -> Iterator[tuple[Entry, EntryRecord]]:
        """Entries ``first`` to ``last`` (at most `applied`) with their records; `CorruptEntry` at a damaged one."""
        index = first
        while index <= last:
            entries = self._store.entries(index, last, bytes_max=READ_BYTES)
            yield from zip(entries, self._store.records(index, entries[-1].index), strict=True)
            index = entries[-1].index + 1

    def close(self) -> None:
        self._store.close()


def read(directories: Mapping[str, Path], *, cluster: str) -> tuple[FinalLog, list[Difference]]:
    """The log in the data directories of all nodes, and their differences. It is empty if none can be read."""
    files: list[DataFile] = []
    differences: list[Difference] = []
    try:
        for node, directory in directories.items():
            try:
                files.append(DataFile(node, directory, cluster=cluster))
            except LanyingError as error:
                differences.append(Difference(node, node, UNREADABLE, error.message))
        if not files:
            return FinalLog(), differences
        reference = max(files, key=lambda one: one.applied)
        for other in files:
            if other is not reference:
                differences += compare(reference, other)
        return build(reference, differences), differences
    finally:
        for one in files:
            one.close()


def build(data_file: DataFile, differences: list[Difference]) -> FinalLog:
    """The messages of a node's log, up to the first entry that can't be read. Trimmed ones have no id."""
    final_log = FinalLog()
    try:
        for entry, record in data_file.pairs(data_file.first, data_file.applied):
            if entry.index == data_file.first:
                final_log = final_log_of([(-1, 0)] * (record.first_seq - 1))
            final_log.entries += 1
            final_log.terms = max(final_log.terms, entry.term)
            for _, first_seq, timestamp, _, start, stop in locate_runs(entry.command, record):
                for message in decode_run(entry.command[start:stop], first_seq=first_seq, timestamp=timestamp):
                    final_log.add_message(message)
    except LanyingError as error:
        differences.append(Difference(data_file.node, data_file.node, UNREADABLE, error.message))
    final_log.has_blocks = data_file.has_blocks
    return final_log


def compare(reference: DataFile, other: DataFile) -> list[Difference]:
    """The differences between two nodes, in the entries that both have kept and applied."""
    found: list[Difference] = []
    both = max(reference.first, other.first), min(reference.applied, other.applied)
    try:
        for (entry, record), (entry2, record2) in zip(reference.pairs(*both), other.pairs(*both), strict=True):
            description = difference(entry, entry2) or (
                None if record == record2 else f"applying it gave {record2}, there {record}"
            )
            if description is not None:
                found.append(Difference(other.node, reference.node, entry.index, description))
                if len(found) == DIFFERENCES_MAX:
                    break
    except LanyingError as error:
        found.append(Difference(other.node, reference.node, UNREADABLE, error.message))
    return found


def difference(entry: Entry, other: Entry) -> str | None:
    """Describes how two entries at one index differ; None if they don't."""
    if entry.term != other.term:
        return f"it has term {other.term}, the reference has term {entry.term}"
    if entry.command != other.command:
        return f"its {len(other.command)} bytes differ from the reference's {len(entry.command)} bytes"
    return None
