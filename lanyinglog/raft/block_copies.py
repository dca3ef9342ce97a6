"""Copies of blocks between nodes, for a snapshot (`snapshots`) or to replace a damaged block. No I/O.

Nodes cut their blocks differently, so they ask for seqs, and the answer is cut to fit::

    -> FetchBlocks {after, last_seq}
    <- Blocks      {after, applied}, blocks      the first blocks of that range, or none

The sender may have cleaned further than the receiver's state explains. So it names the last entry that it has cleaned
by, and the receiver serves no reads from its blocks before it has applied that entry (`Compacted.peer_applied`).

A node repairs one block at a time. The scrub and readers find the next.
"""

from __future__ import annotations

from lanyinglog.raft.messages import Blocks, FetchBlocks
from lanyinglog.raft.repair import ASK_AGAIN_S, LOST_ASK_AGAIN_S, RepairEvent
from lanyinglog.store.blocks import Block, CorruptBlock, pack_blocks
from lanyinglog.store.layout import Damaged
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Splice

BlockEvent = tuple[RepairEvent, range, str | None]
"""What has happened, the seqs of the block, and the node whose copy was used."""


def copy_blocks(store: StoredLog, fetch: FetchBlocks, bytes_max: int, *, trimmed_at: int | None) -> Blocks:
    """The answer to ``fetch``, of about ``bytes_max``. Raises `CorruptBlock`.

    Seqs before the log's start are sent as a gap if the entry ``trimmed_at`` is known to explain that.
    """
    found: list[Block] = []
    with store.blocks() as blocks:
        state = blocks.state
        applied = max(state.applied, state.peer_applied)
        if fetch.after >= state.start.seq:
            for block in blocks.following(fetch.after, fetch.last_seq):
                found.append(block.cut(fetch.after, fetch.last_seq))
                bytes_max -= len(block.value)
                if bytes_max <= 0:
                    break
        elif trimmed_at is not None and fetch.after < fetch.last_seq:
            found = pack_blocks(fetch.after, state.start._replace(seq=min(state.start.seq, fetch.last_seq)), ())
            applied = max(applied, trimmed_at)
    return Blocks(fetch.term, fetch.after, applied, tuple((block.key, block.value) for block in found))


def splice_of(copy: Blocks, last_seq: int) -> Splice | None:
    """The write that stores ``copy``. None unless it has intact blocks without a hole, up to ``last_seq`` at most."""
    seq = copy.after
    for key, value in copy.rows:
        try:
            block = Block(key, value)
        except Damaged:
            return None
        if not block.after == seq < block.end.seq <= last_seq:
            return None
        seq = block.end.seq
    if seq == copy.after:
        return None
    return Splice(copy.after, seq, copy.rows, peer_applied=copy.applied)


class BlockRepair:
    """Asks the peers in turn for the seqs of a damaged block, and hands their copy to the writes."""

    def __init__(self, store: StoredLog) -> None:
        self._store = store
        self.damage: CorruptBlock | None = None
        self._ask_at = 0.0
        self._asked = ""
        self._empty: set[str] = set()  # the nodes that have no copy
        self._is_reported_lost = False
        self._ready: tuple[Splice, str] | None = None
        self._is_writing = False
        self._events: list[BlockEvent] = []

    def take_events(self) -> list[BlockEvent]:
        """Returns and clears the events since the last call."""
        events, self._events = self._events, []
        return events

    def want(self, damage: CorruptBlock) -> bool:
        """Notes ``damage``, and returns whether it is the one that is being repaired."""
        # A block that no node has must not keep the others from being repaired.
        is_replaceable = self._is_reported_lost and self._ready is None and not self.is_wanted(damage)
        if self.damage is None or is_replaceable:
            self._begin(damage)
            self._note(RepairEvent.DAMAGED)
        return self.is_wanted(damage)

    def is_wanted(self, damage: CorruptBlock) -> bool:
        return self.damage is not None and self.damage.last_seq == damage.last_seq

    def _begin(self, damage: CorruptBlock | None) -> None:
        self.damage, self._ready = damage, None
        self._ask_at, self._empty, self._is_reported_lost = 0.0, set(), False

    def _note(self, event: RepairEvent, peer: str | None = None) -> None:
        assert self.damage is not None
        self._events.append((event, range(self.damage.after + 1, self.damage.last_seq + 1), peer))

    def _still_damaged(self) -> CorruptBlock | None:
        """The damage as it is now. A part of it may have been replaced."""
        assert self.damage is not None
        try:
            with self._store.blocks() as blocks:
                blocks.stored(self.damage.last_seq)
        except CorruptBlock as damage:
            return damage
        except KeyError:
            return None
        return None

    def question(self, peers: list[str], term: int, now: float) -> tuple[str, FetchBlocks] | None:
        """The next request and its recipient, if one is due."""
        if self.damage is None or self._ready is not None or now < self._ask_at:
            return None
        self.damage = self._still_damaged()
        if self.damage is None:
            return None
        self._ask_at = now + ASK_AGAIN_S
        if self._empty.issuperset(peers):
            if not self._is_reported_lost:
                self._note(RepairEvent.LOST)
            self._is_reported_lost, self._empty, self._ask_at = True, set(), now + LOST_ASK_AGAIN_S
        candidates = sorted(set(peers) - self._empty)
        if not candidates:
            return None
        self._asked = next((peer for peer in candidates if peer > self._asked), candidates[0])
        return self._asked, FetchBlocks(term, self.damage.after, self.damage.last_seq)

    def arrived(self, sender: str, copy: Blocks) -> None:
        """Keeps a peer's ``copy`` for the next write, if it answers the last request."""
        if self.damage is None or self._ready is not None or copy.after != self.damage.after:
            return
        splice = splice_of(copy, self.damage.last_seq)
        if splice is None:
            self._empty.add(sender)
        else:
            self._ready = splice, sender

    @property
    def wants_write(self) -> bool:
        return self._ready is not None and not self._is_writing

    def begin_write(self) -> Splice | None:
        """The copy for the next write, unless the blocks around the damage have changed since it was requested."""
        if self._ready is None:
            return None
        splice, _ = self._ready
        damage = self._still_damaged()
        if damage is None or damage.after != splice.after or damage.last_seq < splice.last_seq:
            self._begin(damage)
            return None
        self._is_writing = True
        return splice

    def end_write(self) -> None:
        if not self._is_writing or self._ready is None:
            return
        self._is_writing = False
        rest = self._still_damaged()
        if rest is None:
            self._note(RepairEvent.REPAIRED, self._ready[1])
        self._begin(rest)
