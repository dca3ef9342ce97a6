"""Repairs corrupt entries with copies from other nodes. It holds the state of both sides, without I/O.

An entry that fails its checksum is not served. But it was committed, and committed entries are identical on every node
(Raft 5.3). So the node asks its peers for a copy, one after the other::

    -> Wanted {index}              which entry do you have there?
    <- Copy   {index}, row, entry  the entry and its record, or nothing

Invariants

1. A node requests and serves only entries that it has stored and applied, never uncommitted ones.
2. A copy is written only if it is still needed, and entry and record pass their checksums.
3. An entry that no other node has stays unreadable. The node reports it (`take_events`), and retries periodically.

Bounds: WANTED_MAX damaged entries, of which ASKED_MAX are requested at a time. Up to READY_BYTES_MAX of copies may wait
for the disk.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from lanyinglog.errors import CorruptEntry
from lanyinglog.raft.messages import Copy, Wanted
from lanyinglog.store import layout
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import RepairedEntry

WANTED_MAX = 4_096
ASKED_MAX = 32
READY_BYTES_MAX = 8 << 20
ASK_AGAIN_S = 0.5
LOST_ASK_AGAIN_S = 5.0
"""The retry interval after no peer had a copy. They may be lagging, or one may be down."""
_RECORD = b"record"


class RepairEvent(StrEnum):
    """An event of a damaged entry. LOST means that no other node has a good copy."""

    DAMAGED = "damaged"
    REPAIRED = "mended"
    LOST = "lost"


@dataclass(slots=True)
class _Want:
    ask_at: float = 0.0
    asked: str = ""
    empty: set[str] = field(default_factory=set)
    """The nodes that have no copy."""
    reported_lost: bool = False


class Repair:
    """Tracks this node's damaged entries, requests copies of them, and serves the requests of peers."""

    def __init__(self, store: StoredLog) -> None:
        self._store = store
        self._wanted: dict[int, _Want] = {}
        self._ready: dict[int, tuple[RepairedEntry, str]] = {}
        self._writing: tuple[int, ...] = ()
        self._events: list[tuple[RepairEvent, int, str | None]] = []

    def take_events(self) -> list[tuple[RepairEvent, int, str | None]]:
        """Returns and clears the events since the last call, each as ``(what, index, node)``. ``node`` is the one whose
        copy was used.
        """
        events, self._events = self._events, []
        return events

    @property
    def damaged(self) -> list[int]:
        return sorted(self._wanted)

    def is_wanted(self, index: int) -> bool:
        return index in self._wanted

    def is_lost(self, index: int) -> bool:
        """Whether entry ``index`` is damaged, and no other node had a copy."""
        return index in self._wanted and self._wanted[index].reported_lost

    def want(self, index: int) -> bool:
        """Notes that entry ``index`` or its record is damaged. True if other nodes can be asked for it."""
        first, _ = self._store.bounds()
        if index in self._wanted:
            return True
        if not first <= index <= self._store.applied() or len(self._wanted) >= WANTED_MAX:
            return False
        self._wanted[index] = _Want()
        self._events.append((RepairEvent.DAMAGED, index, None))
        return True

    # --------------------------------------------------------------------------------------------- the requesting side
    def questions(self, peers: list[str], term: int, now: float) -> list[tuple[str, Wanted]]:
        self._forget_trimmed()
        if not peers or sum(len(repair.entry.command) for repair, _ in self._ready.values()) >= READY_BYTES_MAX:
            return []
        due = [index for index, want in self._wanted.items() if want.ask_at <= now and index not in self._ready]
        return [(self._next(self._wanted[index], index, peers, now), Wanted(term, index)) for index in due[:ASKED_MAX]]

    def _next(self, want: _Want, index: int, peers: list[str], now: float) -> str:
        if want.empty.issuperset(peers):
            if not want.reported_lost:
                self._events.append((RepairEvent.LOST, index, None))
            want.reported_lost = True
            want.empty.clear()
            want.ask_at = now + LOST_ASK_AGAIN_S
        else:
            want.ask_at = now + ASK_AGAIN_S
        candidates = [peer for peer in sorted(peers) if peer not in want.empty]
        want.asked = next((peer for peer in candidates if peer > want.asked), candidates[0])
        return want.asked

    def _forget_trimmed(self) -> None:
        first, _ = self._store.bounds()
        for index in [index for index in self._wanted if index < first]:
            del self._wanted[index]
            self._ready.pop(index, None)

    def arrived(self, sender: str, copy: Copy, now: float) -> None:
        """Keeps a peer's copy of a damaged entry for the next write. It is ignored if unsolicited, and counts as empty
        if it fails a check.
        """
        want = self._wanted.get(copy.index)
        if want is None or copy.index in self._ready:
            return
        repair = _repaired_entry(copy)
        if repair is None:
            want.empty.add(sender)
            want.ask_at = max(now, want.ask_at - ASK_AGAIN_S) if not want.reported_lost else want.ask_at
        else:
            self._ready[copy.index] = repair, sender

    @property
    def wants_write(self) -> bool:
        return bool(self._ready) and not self._writing

    def begin_write(self) -> tuple[RepairedEntry, ...]:
        if not self._wanted:
            return ()
        self._forget_trimmed()
        self._writing = tuple(self._ready)
        return tuple(self._ready[index][0] for index in self._writing)

    def end_write(self) -> None:
        for index in self._writing:
            _, sender = self._ready.pop(index, (None, None))
            if self._wanted.pop(index, None) is not None:
                self._events.append((RepairEvent.REPAIRED, index, sender))
        self._writing = ()

    # ------------------------------------------------------------------------------------------------ the serving side
    def answer(self, wanted: Wanted) -> Copy:
        """Our copy of the entry, if it is applied and readable, and otherwise an empty response."""
        index = wanted.index
        try:
            if index <= self._store.applied():
                row = layout.encode_record(self._store.record(index))
                return Copy(wanted.term, index, ((_RECORD, row),), (self._store.entry(index),))
        except KeyError:
            pass  # it is not here, or was trimmed
        except CorruptEntry:
            self.want(index)
        return Copy(wanted.term, index)


def _repaired_entry(copy: Copy) -> RepairedEntry | None:
    if [entry.index for entry in copy.entries] != [copy.index] or [key for key, _ in copy.rows] != [_RECORD]:
        return None
    try:
        return RepairedEntry(copy.entries[0], layout.decode_record(copy.index, copy.rows[0][1]))
    except CorruptEntry:
        return None
