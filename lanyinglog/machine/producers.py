"""Idempotent producers: a table that deduplicates retried batches (P4) and keeps batches in order (P5).

A producer numbers its batches 1, 2, 3 ... For each producer the table keeps the last number and the acks of the last
`WINDOW` batches, so a retry within the window gets the original ack. A batch is

- **new** when its number follows the last one (or is 1 for an unknown producer),
- a **duplicate** when its number is not above the last one,
- **out of order** when it skips a number, or **unknown** when the producer is unknown and the number is not 1.

A batch that its conditions refused has the refusal in place of an ack. A refused attempt (`format.conditions`) has a
row like a producer's, under a longer key.

A producer expires after it was idle for `IDLE_NS_MAX`. Beyond `PRODUCERS_MAX`, the least recently used is evicted. Idle
time is measured in entry timestamps, never by a clock, so every node drops the same producer at the same entry.
An owner (`format.owners`) with half of the table evicts its own producers, or it could make the log forget all others.

The table has a logical time, which rises with every batch and so preserves the LRU order across a restart. Timestamps
alone would not: delayed batches share timestamps, and another leader's may be earlier.

Timestamps are only as good as the leader's clock. A clock that is briefly weeks ahead must not expire live producers
(P4), so the time between two batches counts for at most `STEP_NS_MAX`.
"""

from __future__ import annotations

import struct
import sys
from collections import Counter, OrderedDict
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from sortedcontainers import SortedList

from lanyinglog.errors import BatchOutOfOrder, LanyingError, ProducerUnknown
from lanyinglog.format import codec
from lanyinglog.format.conditions import Attempt, Refusal, RefusalReason
from lanyinglog.format.owners import add_held
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import ALIKE_SINCE
from lanyinglog.machine.refusals import RefusedBatch

WINDOW = 16
"""Batches that a producer may have unacknowledged. The table remembers as many acknowledgements."""
PRODUCERS_MAX = 1_000_000
IDLE_NS_MAX = 7 * 24 * 3600 * 1_000_000_000
STEP_NS_MAX = 3600 * 1_000_000_000
"""The most that a step from one batch to the next adds to the time of the table."""
FORGET_PER_BATCH_MAX = 16
"""The most producers expired per batch, so that `apply` stays fast when thousands expire at once."""
_ACK = struct.Struct("<QQQ")  # first seq, messages, timestamp
_REFUSED = (1 << 63) - 1
"""In place of the messages, it marks a refusal. The others are then its seq, and its position * 256 + its reason."""
_OF_ATTEMPT = b"a"
_OLDER_BYTES = (WINDOW - 1) * _ACK.size
_TIME = b""
"""The key of the table's own time among the rows; no producer has it."""


@dataclass(slots=True)
class ProducerState:
    """``acks`` are the acknowledgements of the newest batches, up to batch ``number``. They are packed as `_ACK`, which
    takes a fifth of the memory of tuples. ``used_ns`` is when the last batch came, by the table's own time."""

    number: int
    acks: bytes
    used_ns: int
    owner: str = ""


class Producers:
    """The table, least recently used first. Its own time is that of the entries without their large steps."""

    def __init__(self) -> None:
        self._time_ns = 0
        self._newest_timestamp = 0
        self._table: OrderedDict[bytes, ProducerState] = OrderedDict()
        self._changed: set[bytes] = set()
        self._nobody_idle_ns = 0  # no producer expires before this time
        self.held: Counter[str] = Counter()
        """How many producers each owner has."""
        self._owned = SortedList()  # (owner, used_ns, id), so that `apply` finds an owner's oldest without a search

    def __len__(self) -> int:
        return len(self._table)

    def verdict(self, producer: bytes, number: int) -> Stored | LanyingError | None:
        """None if the batch is new. Otherwise its result: the original `Stored`, or the error that rejects it."""
        known = self._table.get(producer)
        if known is None:
            if number == 1:
                return None
            return ProducerUnknown(f"producer {producer.hex()} is not known here, and batch {number} is not its first")
        if number == known.number + 1:
            return None
        if number > known.number:
            return BatchOutOfOrder(f"got batch {number} of producer {producer.hex()}, expected {known.number + 1}")
        position = number - known.number - 1  # counted from the end
        at = len(known.acks) + position * _ACK.size
        if at < 0:
            return Stored(0, 0, 0, duplicate=True)  # too old for its ack to be remembered
        first_seq, count, timestamp = _ACK.unpack_from(known.acks, at)
        if count == _REFUSED:
            position, reason = divmod(timestamp, 256)
            return Refusal(RefusalReason(reason), position, first_seq).error()
        return Stored(first_seq, count, timestamp, duplicate=True)

    def refusal_of(self, attempt: Attempt) -> Stored | LanyingError | None:
        """The newest refusal with the id of ``attempt``, if it is that of this attempt or of a later one."""
        known = self._table.get(key := attempt.id + _OF_ATTEMPT)
        return None if known is None or known.number < attempt.number else self.verdict(key, known.number)

    def refuse(self, refused: RefusedBatch, timestamp: int, level: int) -> None:
        """Records the refusal of a new batch or attempt."""
        key, number = refused.producer, refused.number
        if refused.attempt is not None:
            key, number = refused.attempt.id + _OF_ATTEMPT, refused.attempt.number
        reason, position, seq = refused.refusal
        self.accept(key, number, Stored(0, 0, timestamp), level, sys.intern(refused.owner))
        known = self._table[key]
        known.acks = known.acks[: -_ACK.size] + _ACK.pack(seq, _REFUSED, position * 256 + reason)

    def accept(self, producer: bytes, number: int, ack: Stored, level: int, owner: str = "") -> None:
        """Records a new batch, then evicts expired or surplus producers. The first batch decides the ``owner``."""
        table = self._table
        known = table.get(producer)
        step = ack.timestamp - self._newest_timestamp
        if step < 1 and level >= ALIKE_SINCE:
            step = 1
        self._time_ns = used_ns = self._time_ns + (step if step < STEP_NS_MAX else STEP_NS_MAX)
        self._newest_timestamp = ack.timestamp
        if known is None:
            known = table[producer] = ProducerState(number, b"", used_ns, owner)
            if owner:
                add_held(self.held, owner, 1)
                self._owned.add((owner, used_ns, producer))
                if self.held[owner] > PRODUCERS_MAX // 2:
                    _, _, oldest = next(self._owned.irange((owner,)))
                    self._evict(oldest)
        else:
            if known.owner:
                self._owned.remove((known.owner, known.used_ns, producer))
                self._owned.add((known.owner, used_ns, producer))
            known.number = number
            known.used_ns = used_ns
            table.move_to_end(producer)
        known.acks = known.acks[-_OLDER_BYTES:] + _ACK.pack(ack.first_seq, ack.count, ack.timestamp)
        self._changed.add(producer)
        if used_ns > self._nobody_idle_ns or len(table) > PRODUCERS_MAX:
            self._forget()

    def _forget(self) -> None:
        table = self._table
        for _ in range(FORGET_PER_BATCH_MAX):
            key = next(iter(table), None)  # the least recently used one
            if key is None:
                return
            idle_from_ns = table[key].used_ns + IDLE_NS_MAX
            if self._time_ns <= idle_from_ns and len(table) <= PRODUCERS_MAX:
                self._nobody_idle_ns = idle_from_ns  # all others expire later
                return
            self._evict(key)

    def _evict(self, key: bytes) -> None:
        evicted = self._table.pop(key)
        self._changed.add(key)
        if evicted.owner:
            add_held(self.held, evicted.owner, -1)
            self._owned.remove((evicted.owner, evicted.used_ns, key))

    @property
    def changed(self) -> Collection[bytes]:
        """The keys of the rows that `take_changes` would give."""
        return self._changed

    def take_changes(self) -> dict[bytes, bytes | None]:
        """Producer id -> its row, or None if forgotten, for all changed since the last call; `_TIME` -> the time."""
        changes: dict[bytes, bytes | None] = {}
        if self._changed:
            changes[_TIME] = codec.pack([self._time_ns, self._newest_timestamp])
        for key in sorted(self._changed):
            known = self._table.get(key)
            changes[key] = None if known is None else _row(known)
        self._changed.clear()
        return changes

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        """See `Part`. The table's time rises, so sorting by it restores the order of use."""
        loaded = []
        for key, value in rows.items():
            if key == _TIME:
                self._time_ns, self._newest_timestamp = codec.unpack(value)
                continue
            number, acks, used_ns, *owner = codec.unpack(value)
            packed = b"".join(_ACK.pack(*ack) for ack in acks)
            loaded.append((key, ProducerState(number, packed, used_ns, *map(sys.intern, owner))))
        loaded.sort(key=lambda pair: pair[1].used_ns)
        self._table = OrderedDict(loaded)
        self._nobody_idle_ns = 0
        self._owned = SortedList((one.owner, one.used_ns, key) for key, one in loaded if one.owner)
        self.held = Counter(owner for owner, _, _ in self._owned)


def _row(known: ProducerState) -> bytes:
    owner = [known.owner] if known.owner else []
    return codec.pack([known.number, list(_ACK.iter_unpack(known.acks)), known.used_ns, *owner])
