"""Snapshot transfer to a follower that needs trimmed entries. It holds the state of both sides, without I/O.

When a leader finds that a follower needs trimmed entries (`engine_guard`), it offers its *base*: the state machine as
of the entry before its first (`store.types.Trim`). The follower pulls it one chunk at a time::

    leader   -> Offer       {first, last_seq, last_timestamp, rows}
    follower -> FetchChunk  {first, received, after}              requests the rows after this key
    leader   -> Chunk       {first, after, done}, rows            done: and the entries first and first + 1
    ... each chunk is on the follower's disk before it requests the next one ...

So the leader remembers only the last request and its time. One chunk is in flight at a time, a chunk costs the leader a
short read, and a lost message only causes another offer. Nodes whose logs begin at the same entry have the same base,
so a new leader can resume the transfer. The leader does not trim while the follower advances (`Recoveries`). If it
has to, its next response is a new offer, and the follower starts over. So does a follower that is killed. It keeps its
old log until the last chunk has arrived.

If the leader has blocks, the follower first fetches those that follow its own (`block_copies`). They are valid whatever
the base is, so it keeps them when it starts over. Before that it compacts its own entries, or it would need the space
for their messages twice.

Invariants

1. A snapshot is installed only if it goes beyond everything committed here, and this log lacks its last entry. A log
   with that entry has everything before it, and the node may have acknowledged entries after it (audit 4).
2. Each row has a CRC32C, and rows are counted. Entries have their own CRC32C. Nothing that fails a check is written.
3. Nothing here moves the commit index (audit 2). Only reloading from disk does.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import NamedTuple

from lanyinglog.raft.block_copies import copy_blocks, splice_of
from lanyinglog.raft.journal import Journal
from lanyinglog.raft.messages import Blocks, Chunk, FetchBlocks, FetchChunk, Offer
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Entry, SnapshotHead, Splice, Stage

CHUNK_BYTES = 256 << 10
"""The size of one chunk: a short read for the leader, and one sync for the follower."""
HOLD_S = 30.0
"""How long the leader postpones trimming after a request. The follower may be busy deleting its old log."""
INSTALL_HOLDS = 20
"""A follower is silent while it installs a snapshot. If it stays connected, it has this many times `HOLD_S`."""
ASK_AGAIN_S = 0.5


class _Recovery(NamedTuple):
    needed: int
    rows: int
    ends_at: float


class Recoveries:
    """The followers that receive a snapshot, install it, or catch up from it, for as long as they make progress."""

    def __init__(self) -> None:
        self.followers: dict[str, _Recovery] = {}

    def fetched(self, name: str, fetch: FetchChunk, now: float, *, done: bool) -> None:
        known = self.followers.get(name)
        if known is None or (known.needed, known.rows) != (fetch.first, fetch.received):
            self.followers[name] = _Recovery(fetch.first, fetch.received, now + HOLD_S * (INSTALL_HOLDS if done else 1))

    def matched(self, name: str, index: int, now: float) -> None:
        if (known := self.followers.get(name)) is not None and index > known.needed:
            self.followers[name] = known._replace(needed=index, ends_at=now + HOLD_S)

    def disconnected(self, name: str, now: float) -> None:
        if (known := self.followers.get(name)) is not None:
            self.followers[name] = known._replace(ends_at=min(known.ends_at, now + HOLD_S))

    def end_from(self, index: int) -> None:
        """Ends the recovery of those that have passed entry ``index``."""
        self.followers = {name: recovery for name, recovery in self.followers.items() if recovery.needed <= index}

    def needed(self, now: float) -> int | None:
        """The first entry that any recovering follower needs, or None. It drops those whose time is up."""
        self.followers = {name: recovery for name, recovery in self.followers.items() if now <= recovery.ends_at}
        return min((recovery.needed for recovery in self.followers.values()), default=None)


class SnapshotSource:
    """The leader's side of a snapshot transfer: offers the base, and answers requests for its chunks."""

    def __init__(self, store: StoredLog) -> None:
        self._store = store
        self.draws: dict[str, tuple[float, int]] = {}  # follower -> time of its last request, percentage
        self.recoveries = Recoveries()

    def offer(self, term: int) -> Offer:
        base = self._store.base()
        has_blocks = self._store.start().seq < base.last_seq
        return Offer(term, base.first, base.last_seq, base.last_timestamp, base.rows, has_blocks)

    def answer_blocks(self, sender: str, fetch: FetchBlocks, now: float, *, trimmed_at: int | None) -> Blocks:
        """The blocks that a follower requests for a snapshot (`copy_blocks`). The base waits for it meanwhile."""
        copy = copy_blocks(self._store, fetch, CHUNK_BYTES, trimmed_at=trimmed_at)
        self.draws[sender] = now, 100 * fetch.after // max(1, fetch.last_seq)
        progress = FetchChunk(fetch.term, self._store.base().first, fetch.after, b"")
        self.recoveries.fetched(sender, progress, now, done=False)
        return copy

    def answer(self, sender: str, fetch: FetchChunk, now: float) -> Chunk | Offer:
        """The chunk that the follower requests, or a new offer if the base has changed."""
        base = self._store.base()
        try:
            rows = self._store.base_rows(fetch.first, after=fetch.after, bytes_max=CHUNK_BYTES)
            done = fetch.received + len(rows) >= base.rows
            entries = self._store.entries(base.first, base.first + 1, bytes_max=1 << 62) if done else []
        except KeyError:
            return self.offer(fetch.term)
        self.draws[sender] = now, 100 * (fetch.received + len(rows)) // max(1, base.rows)
        self.recoveries.fetched(sender, fetch, now, done=done)
        return Chunk(fetch.term, fetch.first, fetch.after, done, tuple(rows), tuple(entries))

    def holds(self, now: float) -> bool:
        """Whether any follower is receiving the current base."""
        for name in [name for name, (at, _) in self.draws.items() if now - at > HOLD_S]:
            del self.draws[name]
        return bool(self.draws)

    def served(self, name: str) -> None:
        """Notes that ``name`` has the log's first entries."""
        self.draws.pop(name, None)

    def percent(self, name: str) -> int | None:
        """The percentage of the base that ``name`` has asked for, or None."""
        return self.draws[name][1] if name in self.draws else None


class SnapshotSink:
    """The follower's side of a snapshot transfer: requests the chunks, and hands them to the writes. ``installed``
    turns true when the whole snapshot is on disk, and replaces the log.
    """

    def __init__(self, journal: Journal, store: StoredLog) -> None:
        self._journal = journal
        self._store = store
        self.compact_before: Callable[[int], bool] = lambda index: False
        """Has the entries before an index compacted, and returns whether that is still under way."""
        self._has_blocks = False
        self._blocks: Splice | None = None
        self._is_writing_blocks = False
        self._source = ""
        self._head: SnapshotHead | None = None
        self._received = 0
        self._after = b""
        self._asked_at = 0.0
        self._part: Chunk | None = None
        self._writing = False
        self._restart = True
        self._finishing = False
        self.installed = False

    @property
    def percent(self) -> int | None:
        """The percentage of an arriving snapshot that is on disk here, or None."""
        if self._head is None:
            return None
        if self._lacks_blocks(self._head):
            return 100 * self._store.blocks_end() // self._head.last_seq
        return 100 * self._received // max(1, self._head.rows)

    def _lacks_blocks(self, head: SnapshotHead) -> bool:
        return self._has_blocks and self._store.blocks_end() < head.last_seq

    @property
    def wants_write(self) -> bool:
        return self.brings_blocks or (self._part is not None and not self._writing)

    @property
    def brings_blocks(self) -> bool:
        """Whether it has blocks for the next write."""
        return self._blocks is not None and not self._is_writing_blocks

    def offered(self, sender: str, offer: Offer, now: float) -> FetchChunk | FetchBlocks | None:
        """Handles an offer of the leader. Returns the request for the next chunk, or None."""
        head = SnapshotHead(offer.first, offer.last_seq, offer.last_timestamp, offer.rows)
        if self._part is not None or self._blocks is not None or self._writing or not self._goes_beyond(head):
            return None
        self._has_blocks = offer.has_blocks
        if head != self._head:
            # Rows of two snapshots must not be mixed, so the transfer begins again.
            self._head = head
            self._received, self._after, self._restart = 0, b"", True
        elif sender == self._source and now - self._asked_at < ASK_AGAIN_S:
            # The leader repeats its offer at each rejected append, while the chunk is still on its way.
            return None
        if self._lacks_blocks(head) and self.compact_before(head.first):
            return None  # the leader repeats its offer
        self._source = sender
        return self._ask(offer.term, now)

    def _goes_beyond(self, head: SnapshotHead) -> bool:
        return head.first + 1 > self._journal.hard_state.commit and head.rows > 0

    def _ask(self, term: int, now: float) -> FetchChunk | FetchBlocks:
        assert self._head is not None
        self._asked_at = now
        if self._lacks_blocks(self._head):
            return FetchBlocks(term, self._store.blocks_end(), self._head.last_seq)
        return FetchChunk(term, self._head.first, self._received, self._after)

    def blocks_arrived(self, sender: str, copy: Blocks) -> None:
        """Accepts blocks, if they continue this node's and are still needed."""
        head = self._head
        if head is None or sender != self._source or self._part is not None or self._blocks is not None:
            return
        if not self._goes_beyond(head):
            self.abandon()
        elif copy.after == self._store.blocks_end():
            self._blocks = splice_of(copy, head.last_seq)

    def begin_blocks_write(self) -> Splice | None:
        """The blocks for the next transaction, unless this node has meanwhile made its own of their first seqs."""
        if self._blocks is not None and self._blocks.after != self._store.blocks_end():
            self._blocks = None
        self._is_writing_blocks = self._blocks is not None
        return self._blocks

    def arrived(self, sender: str, chunk: Chunk) -> None:
        """Accepts a chunk, if it answers the last request and is still needed."""
        head = self._head
        if head is None or (sender, chunk.first, chunk.after) != (self._source, head.first, self._after):
            return
        if self._blocks is not None or self._lacks_blocks(head):
            return
        if self._part is None and not self._writing and self._fits(head, chunk):
            self._part = chunk
            if not self._is_wanted(head, chunk):
                self.abandon()  # now, because a step of the loop would write nothing

    def _is_wanted(self, head: SnapshotHead, part: Chunk) -> bool:
        """Whether this log still lacks the snapshot's last entry. It may have it despite the offer: while a leader
        writes a trim, it can't send the trimmed entries, and still offers the previous base.
        """
        return self._goes_beyond(head) and not (part.done and self._holds(part.entries[-1]))

    def _fits(self, head: SnapshotHead, chunk: Chunk) -> bool:
        """Whether the chunk is valid: its rows are in order, and complete if it is the last one."""
        keys = [chunk.after, *(key for key, _ in chunk.rows)]
        in_order = all(low < high for low, high in pairwise(keys))
        total = self._received + len(chunk.rows)
        if not in_order or total > head.rows or chunk.done != (total == head.rows):
            return False
        indexes = [entry.index for entry in chunk.entries]
        return indexes == ([head.first, head.first + 1] if chunk.done else [])

    def begin_write(self) -> tuple[Stage | None, tuple[Entry, ...] | None]:
        """The chunk for the next transaction. The last one comes with the entries that install the snapshot."""
        part, head = self._part, self._head
        if part is None or head is None:
            return None, None
        if not self._is_wanted(head, part):
            self.abandon()
            return None, None
        self._writing = True
        self._finishing = part.done
        stage = Stage(head, part.rows, restart=self._restart, has_blocks=self._has_blocks)
        return stage, part.entries if part.done else None

    def _holds(self, entry: Entry) -> bool:
        journal = self._journal
        return journal.first_index <= entry.index <= journal.last_index and journal.term(entry.index) == entry.term

    def end_write(self, term: int, now: float) -> tuple[str, FetchChunk | FetchBlocks] | None:
        """Notes that the chunk or the blocks are on disk. Returns the recipient and the next request."""
        if self._is_writing_blocks:
            self._blocks, self._is_writing_blocks = None, False
            return self._source, self._ask(term, now)
        part = self._part
        if not self._writing or part is None:
            return None
        self._writing = False
        self._part = None
        self._restart = False
        self._received += len(part.rows)
        self._after = part.rows[-1][0] if part.rows else self._after
        if self._finishing:
            self.installed = True
            return None
        return self._source, self._ask(term, now)

    def abandon(self) -> None:
        """Abandons a snapshot that is not needed any more. The next one replaces its chunks on disk."""
        self._head, self._part = None, None
