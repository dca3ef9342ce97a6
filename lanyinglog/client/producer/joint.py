"""Decides which waiting calls or transactions are sent as one *joint* batch. No I/O.

To the nodes, a joint batch is an ordinary one with the messages and conditions of all its parts.

Invariants

1. A joint batch passes only if its parts would pass one after another, with the same sums. The leader tests conditions
   against the state before the batch, so no part tests what an earlier part writes.
2. Its refusal is the verdict on no part. They are all sent again, and one that may have caused it goes alone.

A refusal thus costs a round trip, so nothing is joined while refusals are frequent.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import islice
from typing import NamedTuple

from lanyinglog.errors import BadBatch, Conflict, LanyingError, UnverifiableCondition
from lanyinglog.format.batch import RUNS_MAX, RunParts, count_of, topic_of
from lanyinglog.format.conditions import CONDITIONS_MAX, Attempt, join_conditions, skim_conditions
from lanyinglog.format.tables import split_run, table_of

PARTS_MAX = 128
BYTES_MAX = 64 << 10
"""The largest joint batch. The leader commits larger batches without waiting for each other, so they would gain
little."""
REFUSAL_COST = 24
"""This many stored parts make up for one refusal."""
DEBT_TO_STOP = 4 * REFUSAL_COST
DEBT_MAX = 2 * DEBT_TO_STOP

RowName = tuple[str, bytes]


class _Rows(NamedTuple):
    """What a part does to rows. ``replaced`` are those that it puts or deletes."""

    tested: set[RowName]
    incremented: set[RowName]
    replaced: set[RowName]
    condition_count: int


class JointPart:
    """A batch or transaction that may be joined with others. Its ``conditions`` are encoded, or empty."""

    def __init__(self, runs: Sequence[RunParts], conditions: bytes = b"", *, goes_alone: bool = False) -> None:
        self.runs = runs
        self.conditions = conditions
        self.goes_alone = goes_alone
        self.is_abandoned = False
        """Whether its caller has left while it was in flight. It is then not sent again after a refusal."""
        self.bytes = len(conditions) + sum([len(head) + len(body) for head, body in runs])

    @cached_property
    def rows(self) -> _Rows | None:
        """The rows that the part tests and writes, or None if it can't be joined.

        A condition on topics may need long reads, which would hold up other parts.
        """
        tested, incremented = set(), set()
        conditions = skim_conditions(self.conditions)
        for table, key, is_increment in conditions:
            if key is None:
                return None
            if is_increment:
                incremented.add((table, key.encode()))
            else:
                tested.add((table, key.encode()))
        try:
            written = _written_rows(self.runs)
        except BadBatch:  # the leader reports it to this part's caller
            return None
        return _Rows(tested, incremented, written - incremented, len(conditions))


def _written_rows(runs: Sequence[RunParts]) -> set[RowName]:
    written = set()
    for run in runs:
        table = table_of(topic_of(run))
        if table is None:
            continue
        encoded = b"".join(run)
        for key in split_run(table, encoded, 0, len(encoded), count_of(run)).keys:
            written.add((table, key))
    return written


def conditions_of(parts: Sequence[JointPart], attempt: Attempt | None = None) -> bytes:
    """The encoded conditions of the joint batch of ``parts``, or nothing if it has none."""
    return join_conditions([part.conditions for part in parts], attempt)


class Joiner:
    """Chooses which parts one producer or worker joins, and stops joining while refusals are frequent."""

    def __init__(self) -> None:
        self.is_offered = False
        """Whether the current connection is fit for joint batches (`Welcome.joint`)."""
        self.parts_max = PARTS_MAX
        self._debt = 0  # the parts that have yet to make up for refusals

    @property
    def is_on(self) -> bool:
        return self.is_offered and self._debt < DEBT_TO_STOP

    def count_joinable(self, waiting: Iterable[JointPart]) -> int:
        """How many of the first parts of ``waiting`` may form a joint batch."""
        if not self.is_on:
            return 0
        incremented: set[RowName] = set()
        replaced: set[RowName] = set()
        count = size = runs = conditions = 0
        for part in islice(waiting, self.parts_max):
            size += part.bytes
            runs += len(part.runs)
            if part.goes_alone or size > BYTES_MAX or runs > RUNS_MAX or part.rows is None:
                break
            conditions += part.rows.condition_count
            if conditions > CONDITIONS_MAX or _depends_on(part.rows, incremented, replaced):
                break
            incremented |= part.rows.incremented
            replaced |= part.rows.replaced
            count += 1
        return count

    def note_stored(self, parts: int) -> None:
        self._debt = max(0, self._debt - parts)

    def note_refused(self) -> None:
        self._debt = min(DEBT_MAX, self._debt + REFUSAL_COST)

    def separate(self, parts: Sequence[JointPart], error: LanyingError) -> None:
        """Makes those ``parts`` of a joint batch go alone that may have caused its ``error``."""
        self.note_refused()
        for part in _suspects(parts, error):
            part.goes_alone = True


def _depends_on(rows: _Rows, incremented: set[RowName], replaced: set[RowName]) -> bool:
    """Whether a part can't follow these writes in one batch. No batch may both increment and replace a row."""
    if rows.tested & incremented or rows.tested & replaced:
        return True
    return bool(rows.incremented & replaced or rows.replaced & incremented)


def _suspects(parts: Sequence[JointPart], error: LanyingError) -> Sequence[JointPart]:
    if isinstance(error, Conflict | UnverifiableCondition):
        position = error.position
        for part in parts:
            assert part.rows is not None
            position -= part.rows.condition_count
            if position < 0:
                return [part]
    return parts
