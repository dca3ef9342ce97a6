"""Where a group's messages have failed, and the due retries that wait for a suitable member. No I/O.

`retry_routing` decides which member gets them. Retries that any member may take are in the group's ordinary queue.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.ready_queue import BYTES_MAX, RunSlice, size_of

MEMBERS_KEPT = 16
"""Of the members at which a message has failed, this many of the latest are remembered."""


@dataclass(slots=True)
class _Attempts:
    failed_at: tuple[str, ...] = ()
    has_own_delay: bool = False
    due_at: float | None = None  # when its retry was first queued


class RetryKind(NamedTuple):
    """Retries of one kind suit the same members. ``failed_at`` has the ids of members."""

    is_last: bool
    failed_at: frozenset[str]


class QueuedRetry(NamedTuple):
    part: RunSlice
    due_at: float


class RetryQueue:
    def __init__(self) -> None:
        self.ready = 0
        self._bytes = 0
        self._attempts: dict[int, _Attempts] = {}
        self._lines: dict[bool, dict[RetryKind, deque[QueuedRetry]]] = {True: {}, False: {}}  # by `RetryKind.is_last`

    # ------------------------------------------------------------------------------------------------------ failures
    def failed_at(self, seq: int) -> tuple[str, ...]:
        return self._attempts.get(seq, _Attempts()).failed_at

    def has_own_delay(self, seq: int) -> bool:
        """Whether a program chose the time of this retry. Programs do that to wait, so it says nothing of a member."""
        return seq in self._attempts and self._attempts[seq].has_own_delay

    def note_failure(self, seq: int, member: Member, *, has_own_delay: bool) -> None:
        failed_at = self.failed_at(seq)
        if not has_own_delay and member.id not in failed_at:
            failed_at = (*failed_at, member.id)[-MEMBERS_KEPT:]
        self._attempts[seq] = _Attempts(failed_at, has_own_delay)

    def forget(self, seqs: Iterable[int]) -> None:
        if self._attempts:
            for seq in seqs:
                self._attempts.pop(seq, None)

    def forget_within(self, seqs: RangeSet) -> None:
        if self._attempts:
            self.forget(seqs.among(self._attempts))

    # ----------------------------------------------------------------------------------------------------- the queue
    @property
    def is_full(self) -> bool:
        return self._bytes >= BYTES_MAX

    def put(self, part: RunSlice, now: float, *, is_last: bool) -> None:
        """Queues a single message."""
        attempts = self._attempts.setdefault(part.start, _Attempts())
        if attempts.due_at is None:
            attempts.due_at = now
        kind = RetryKind(is_last, frozenset(attempts.failed_at))
        self._lines[is_last].setdefault(kind, deque()).append(QueuedRetry(part, attempts.due_at))
        self.ready += 1
        self._bytes += size_of(part)

    def heads(self, *, is_last: bool) -> Iterator[tuple[RetryKind, QueuedRetry]]:
        """The first retry of each kind. The kind that was served last comes last."""
        for kind, line in self._lines[is_last].items():
            yield kind, line[0]

    def remove_head(self, kind: RetryKind) -> None:
        lines = self._lines[kind.is_last]
        line = lines.pop(kind)
        self.ready -= 1
        self._bytes -= size_of(line.popleft().part)
        if line:
            lines[kind] = line

    def clear(self) -> RangeSet:
        """Empties the queue, and returns the seqs, which must be read again."""
        seqs = []
        for lines in self._lines.values():
            for line in lines.values():
                seqs += [retry.part.start for retry in line]
            lines.clear()
        self.ready = self._bytes = 0
        return RangeSet.of_numbers(seqs)
