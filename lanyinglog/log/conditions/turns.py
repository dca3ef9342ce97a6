"""Lets the increments of a row take turns with its other writers. It only delays batches, and decides no verdict.

A client that reads a row before it writes would lose to each increment in between. So a refused condition begins a
*turn*: increments of that row which arrive later wait until a condition on it has held, or for `TURN_S_MAX`.

An increment in turn needs a moment in which no put of its row is pending. So puts that arrive later wait behind it.

The client that was refused may never come back, so budgets limit the time that turns can waste:

- A backend that writes the row pays only for a turn that nobody uses, from the budget of that row.
- End users, and batches that only test the row, pay for each turn, from one budget for the whole log. With one for
  each row, they could hold up a producer that increments many rows all the time.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from lanyinglog.format.batch import BatchView
from lanyinglog.format.owners import END_USER
from lanyinglog.format.tables import changes_in
from lanyinglog.log.conditions.sums import RowName

TURN_S_MAX = 0.5
"""Enough for a client's pause after a conflict, its read and its write."""
WRITERS_SHARE, READERS_SHARE = 0.25, 0.05
"""The share of the time that each kind of budget allows."""
BURST_S = 0.25
"""The turns' time by which a budget may be overdrawn when another begins."""
RECENT_S = 1.0
"""A row that has had no increment for this long needs no turns."""
ROWS_MAX = 4_096
"""Only the rows that were incremented last are remembered."""


@dataclass(slots=True)
class _Budget:
    share: float
    repaid_at: float = -math.inf

    def take_turn(self, now: float) -> bool:
        """Pays for a whole turn, if there is enough left."""
        if self.repaid_at > now + BURST_S / self.share:
            return False
        self.repaid_at = max(self.repaid_at, now) + TURN_S_MAX / self.share
        return True

    def refund(self, time_s: float) -> None:
        self.repaid_at -= time_s / self.share


@dataclass(slots=True)
class _IncrementedRow:
    incremented_at: float = -math.inf
    turn_began_at: float = -math.inf
    is_writers_turn: bool = False
    writers: _Budget = field(default_factory=lambda: _Budget(WRITERS_SHARE))

    def turn_left_s(self, now: float) -> float:
        return max(0.0, self.turn_began_at + TURN_S_MAX - now)


class WriterTurns:
    """Decides on one leader when increments of a row wait for its other writers, and the reverse. ``arrived_at`` is
    when a batch came to the gate.
    """

    def __init__(self) -> None:
        self._rows = OrderedDict[RowName, _IncrementedRow]()
        self._readers = _Budget(READERS_SHARE)
        self._awaited: dict[RowName, float] = {}  # when the oldest increment arrived that waits for each row

    # ------------------------------------------------------------------------------- increments wait for a condition
    def note_passed(self, *, tested: Iterable[RowName], incremented: Iterable[RowName], now: float) -> None:
        for name in tested:
            row = self._rows.get(name)
            if row is not None and row.turn_left_s(now):
                self._end_turn(row, now)
        for name in incremented:
            if name not in self._rows:
                self._rows[name] = _IncrementedRow()
            self._rows[name].incremented_at = now
            self._rows.move_to_end(name)
            if len(self._rows) > ROWS_MAX:
                self._rows.popitem(last=False)

    def _end_turn(self, row: _IncrementedRow, now: float) -> None:
        if row.is_writers_turn:
            row.writers.refund(TURN_S_MAX)
        else:
            self._readers.refund(row.turn_left_s(now))
        row.turn_began_at = -math.inf

    def note_conflict(self, name: RowName, batch: BatchView, now: float) -> None:
        """Begins a turn, because the row has changed since the sender of ``batch`` read it."""
        row = self._rows.get(name)
        if row is None or row.turn_left_s(now) or now > row.incremented_at + RECENT_S:
            return
        row.is_writers_turn = name in _rows_of(batch) and not batch.sender.startswith(END_USER)
        budget = self._readers
        if row.is_writers_turn:
            budget = row.writers
        if budget.take_turn(now):
            row.turn_began_at = now

    def holds_increments(self, names: Iterable[RowName], *, arrived_at: float, now: float) -> bool:
        """Whether increments of these rows have to wait for another writer's turn. A turn that began after they arrived
        does not hold them, so they wait `TURN_S_MAX` at most.
        """
        for name in names:
            row = self._rows.get(name)
            if row is not None and row.turn_began_at < arrived_at and row.turn_left_s(now):
                return True
        return False

    # ------------------------------------------------------------------------------------ puts wait for an increment
    def begin_round(self) -> None:
        self._awaited.clear()

    def note_awaited(self, names: Iterable[RowName], arrived_at: float) -> None:
        """Records for this round that increments wait for pending writes to these rows."""
        for name in names:
            self._awaited[name] = min(arrived_at, self._awaited.get(name, math.inf))

    def holds_puts(self, batch: BatchView, arrived_at: float) -> bool:
        if not self._awaited:
            return False
        return any(self._awaited.get(name, math.inf) <= arrived_at for name in _rows_of(batch))


def _rows_of(batch: BatchView) -> Iterator[RowName]:
    for changes in changes_in(batch):
        for key in changes.keys:
            yield changes.table, key
