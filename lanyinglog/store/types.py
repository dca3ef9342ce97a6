"""The value types that a store writes and returns (`stored_log`).

A Raft entry is stored once, and holds its messages: the Raft log *is* the message log, until old entries are compacted
into `blocks`. Everything else is small derived state, written together with the applied index.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import google_crc32c
import msgspec

ENTRY_BYTES_MAX = 4 << 20
"""The largest ``command`` of an entry. A group commit stays well below (see `batcher`)."""


class Entry(msgspec.Struct, frozen=True):
    """One Raft entry. ``index`` starts at 1 and has no gaps. The store does not look into ``command``."""

    index: int
    term: int
    command: bytes
    crc: int


def entry_crc(index: int, term: int, command: bytes) -> int:
    """CRC32C over index and term (8 bytes each, little-endian) and command. It protects an entry from leader to
    reader."""
    head: int = google_crc32c.value(index.to_bytes(8, "little") + term.to_bytes(8, "little"))
    crc: int = google_crc32c.extend(head, command)
    return crc


_PAGE_BYTES = 4_096
_INLINE_BYTES_MAX = 2_000
_ENTRY_EXTRA_BYTES = 128


def disk_bytes(command_bytes: int) -> int:
    """Roughly the bytes in the data file that an entry with a ``command`` of this size takes.

    This is a fixed formula, not a measurement, because limits in bytes must have the same result on every node
    (`machine.retention`)."""
    size = command_bytes + _ENTRY_EXTRA_BYTES  # header, key, record, its share of the trees
    return size if size <= _INLINE_BYTES_MAX else -(-size // _PAGE_BYTES) * _PAGE_BYTES


@dataclass(frozen=True, slots=True)
class HardState:
    """Term and vote, which Raft must never forget (Raft paper, figure 2), and the commit index, which it may."""

    term: int = 0
    vote: str | None = None
    commit: int = 0


class EntryRecord(msgspec.Struct, frozen=True):
    """The result of applying one entry. It is the same on every node, and needed to serve the entry's messages.

    ``first_seq`` is the seq of the entry's first message, and ``timestamp`` that message's timestamp in ns. ``count``
    is the number of messages. If it is 0, ``first_seq`` is the next seq to be given. ``dropped`` names, by position in
    the entry, the commands that were refused and have no messages. ``end_bytes`` is the sum of `disk_bytes` over all
    entries up to this one, including removed ones.

    ``first_seq``, ``timestamp`` and ``end_bytes`` never fall from one entry to the next, so a binary search finds them.
    """

    index: int
    first_seq: int
    count: int
    timestamp: int
    dropped: tuple[int, ...] = ()
    end_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """Derived state after all entries up to ``applied``.

    ``records`` continue the stored ones, in order, up to ``applied``. ``rows`` has the changed rows of the state
    machine's tables, with None for a removed one. ``postings`` has pairs ``(topic id, block)``: this block, ``index //
    BLOCK_ENTRIES``, has at least one message of the topic.
    """

    applied: int
    records: Sequence[EntryRecord] = ()
    rows: Mapping[bytes, bytes | None] = field(default_factory=dict)
    postings: Sequence[tuple[int, int]] = ()


BLOCK_ENTRIES = 64
"""Entries in one block of the topic index. Small blocks let readers skip more, and large ones need fewer postings."""


class Boundary(NamedTuple):
    """A place in a log, after the message ``seq``. The messages up to there are in the entries up to the index
    ``entry``, and not younger than ``timestamp`` (ns).
    """

    seq: int
    entry: int
    timestamp: int


@dataclass(frozen=True, slots=True)
class Splice:
    """Replaces the blocks that end after the seq ``after`` and up to ``last_seq`` by ``blocks``, as keys and values.

    With ``start``, the log begins there from now on. Blocks from another node come with ``peer_applied``.
    """

    after: int
    last_seq: int
    blocks: Sequence[tuple[bytes, bytes]] = ()
    start: Boundary | None = None
    peer_applied: int | None = None


@dataclass(frozen=True, slots=True)
class Trim:
    """Makes the log begin at entry ``first``. Entries and records below it are removed, and the *base* becomes the
    derived state of the entry before it.

    ``rows`` has the changed rows of the base's tables, and ``postings`` those of the removed entries. ``last_seq`` and
    ``last_timestamp`` (ns) are those of the newest message before ``first``. ``first`` is at most the applied index,
    and two entries stay. ``splice`` has the blocks with the messages of the removed entries that remain readable.
    """

    first: int
    last_seq: int
    last_timestamp: int
    rows: Mapping[bytes, bytes | None] = field(default_factory=dict)
    postings: Sequence[tuple[int, int]] = ()
    splice: Splice | None = None


@dataclass(frozen=True, slots=True)
class SnapshotHead:
    """Identifies a snapshot: the base of a log that begins at entry ``first``, with ``rows`` rows. See `Trim`."""

    first: int
    last_seq: int
    last_timestamp: int
    rows: int


@dataclass(frozen=True, slots=True)
class Stage:
    """A part of a snapshot from another node, stored until the snapshot is complete. ``restart`` first removes the
    parts of another snapshot. One that ``has_blocks`` continues this node's blocks, and any other removes them."""

    head: SnapshotHead
    rows: Sequence[tuple[bytes, bytes]]
    restart: bool = False
    has_blocks: bool = False


@dataclass(frozen=True, slots=True)
class RepairedEntry:
    """A good copy of a damaged entry that was already applied, and of its record."""

    entry: Entry
    record: EntryRecord


@dataclass(frozen=True, slots=True)
class Room:
    """The ``bytes`` that a store can take and still be freed (`reserve`), and the most that it can take in one piece.
    ``copy_bytes`` is the most that a checkpoint or a trim copies. The store is full after ``free_bytes`` more, of which
    users' rows must leave ``headroom_bytes``."""

    bytes: int = 1 << 62
    contiguous_bytes: int = 1 << 62
    copy_bytes: int = 0
    free_bytes: int = 1 << 62
    headroom_bytes: int = 0


class Writes(msgspec.Struct, frozen=True):
    """One transaction: it removes all entries from ``truncate_from`` on, appends ``entries``, and then does the rest in
    the order of the fields.

    ``entries`` continue the log without a gap. An empty `Writes` still syncs.

    - ``joined``: from now on this node may vote. ``rejoins``: it may not, until it has joined again.
    - ``install``: the staged snapshot is complete. It replaces the log, together with these first two entries. Until
      `StoredLog.install_step` has finished, the store does nothing else.
    - ``repairs`` replace damaged values. If more is damaged than these, `write` raises `StoreError`.
    - ``splice`` changes blocks, in a write without a trim. ``cleaned`` is the row of the cleaner (`StoredLog.cleaned`).
    - ``begins_era``: the log leaves the history of its peers, so the blocks of an unfinished snapshot are removed.
    """

    truncate_from: int | None = None
    entries: Sequence[Entry] = ()
    hard_state: HardState | None = None
    checkpoint: Checkpoint | None = None
    trim: Trim | None = None
    joined: bool = False
    stage: Stage | None = None
    install: Sequence[Entry] | None = None
    repairs: Sequence[RepairedEntry] = ()
    rejoins: bool = False
    splice: Splice | None = None
    cleaned: bytes | None = None
    begins_era: bool = False

    @property
    def changes_blocks(self) -> bool:
        """Whether it has work of the cleaner, or blocks from another node."""
        return self.splice is not None or self.cleaned is not None

    @property
    def only_grows(self) -> bool:
        """Whether these are new entries, term, vote and commit index, and nothing else."""
        return not (
            self.truncate_from is not None
            or self.checkpoint is not None
            or self.trim is not None
            or self.joined
            or self.rejoins
            or self.stage is not None
            or self.install is not None
            or self.repairs
            or self.splice is not None
            or self.cleaned is not None
            or self.begins_era
        )
