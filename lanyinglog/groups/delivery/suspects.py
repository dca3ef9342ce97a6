"""Finds the poison messages of a consumer group: those that crash or hang their workers. No I/O.

When a member dies, all its messages are redelivered, and those that it may have started become suspects. A message that
was in progress at two such deaths is *isolated*: it is delivered alone, to a member that holds nothing else. If that
member dies too, the message has failed. Messages that were merely in flight beside it never fail this way.

A member that joins again has not died. Its link was slow to reconnect, and its messages are cleared of that suspicion.
"""

from __future__ import annotations

from collections.abc import Iterable

from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.ready_queue import RunSlice

DEATHS_MAX = 2
"""After this many crashes of its holders, a message is delivered alone."""
UNREPORTED_DEATHS_MAX = 6
"""After this many, a crash counts even if no handler start was reported: the message may kill workers too quickly."""
CRASHES_KEPT = 64
"""For this many members that were last taken for crashed, it remembers which messages that made suspects."""


class Suspects:
    """The suspected messages of one group. It is true while there are any."""

    def __init__(self) -> None:
        self.isolated: list[RunSlice] = []
        """Messages that have been read, and wait to be delivered alone."""
        self.draining: Member | None = None
        """The member that gets no other messages, so that it can take an isolated one."""
        self._deaths: dict[int, int] = {}  # seq -> how many of its holders died
        self._crashes: dict[str, RangeSet] = {}  # member id -> the seqs that its end has counted against

    def __bool__(self) -> bool:
        return bool(self._deaths)

    def count_death(self, seq: int) -> None:
        self._deaths[seq] = self._deaths.get(seq, 0) + 1

    def deaths_of(self, seq: int) -> int:
        return self._deaths.get(seq, 0)

    def needs_isolation(self, seq: int) -> bool:
        return self._deaths.get(seq, 0) >= DEATHS_MAX

    def kills_before_reports(self, seq: int) -> bool:
        """Whether so many holders of ``seq`` have died that it counts as started, although none has said so."""
        return self._deaths.get(seq, 0) >= UNREPORTED_DEATHS_MAX

    def remember_crash(self, member: Member) -> None:
        """Notes the messages that the death of ``member`` is about to count against, for `clear_crash`."""
        self._crashes[member.id] = RangeSet.of_numbers(member.held)
        if len(self._crashes) > CRASHES_KEPT:
            oldest = next(iter(self._crashes))
            del self._crashes[oldest]

    def clear_crash(self, member_id: str) -> None:
        """Takes back what was counted for the death of a member that has joined again."""
        counted = self._crashes.pop(member_id, RangeSet())
        for seq in counted.among(self._deaths):
            self._deaths[seq] -= 1
            if not self._deaths[seq]:
                del self._deaths[seq]

    def stop_draining(self, member: Member) -> None:
        """Lets another member be drained, if ``member`` was the one."""
        if self.draining is member:
            self.draining = None

    def forget(self, seqs: Iterable[int]) -> None:
        for seq in seqs:
            self._deaths.pop(seq, None)
