"""Counts each group's failures, and tells when all its jobs fail. A leader keeps this in memory. No I/O.

A group is *failing* if `FAILED_JOBS` different jobs have failed since its last success, the first over `LASTING_S` ago.
`Group.acked` shows the successes, so they cost nothing here. The counts outlast a group's dispatcher, which ends
between the requests of HTTP workers.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field

from lanyinglog.machine.groups import Group

FAILED_JOBS = 10
LASTING_S = 60
GROUPS_MAX = 10_000
"""The most groups whose failures are counted. Beyond this, the group whose last failure is oldest is forgotten."""


@dataclass(slots=True)
class _Failures:
    group_number: int
    total: int = 0
    acked: int = -1
    """The group's count of successes when its streak of failures began."""
    began_ns: int = 0
    seqs: set[int] = field(default_factory=set)
    """The first `FAILED_JOBS` jobs of that streak."""


class FailureStreaks:
    def __init__(self) -> None:
        self._by_name: OrderedDict[str, _Failures] = OrderedDict()

    def note(self, name: str, group: Group, seq: int, wall_ns: int, *, is_in_streak: bool) -> None:
        """Counts a failed attempt of the message ``seq``."""
        failures = self._by_name[name] = self._of(name, group)
        self._by_name.move_to_end(name)
        if len(self._by_name) > GROUPS_MAX:
            self._by_name.popitem(last=False)
        failures.total += 1
        if not is_in_streak:
            return
        if failures.acked != group.acked:
            failures.acked = group.acked
            failures.began_ns = wall_ns
            failures.seqs.clear()
        if len(failures.seqs) < FAILED_JOBS:
            failures.seqs.add(seq)

    def total(self, name: str, group: Group) -> int:
        """How many attempts have failed since this node began to lead."""
        return self._of(name, group).total

    def failing_s(self, name: str, group: Group, wall_ns: int) -> float | None:
        """The seconds since the first failure of the group's streak, or None if the group is not failing."""
        failures = self._of(name, group)
        seconds = (wall_ns - failures.began_ns) / 1e9
        if failures.acked != group.acked or len(failures.seqs) < FAILED_JOBS or seconds <= LASTING_S:
            return None
        return seconds

    def _of(self, name: str, group: Group) -> _Failures:
        failures = self._by_name.get(name)
        if failures is None or failures.group_number != group.number:  # a group may be removed and created again
            return _Failures(group.number)
        return failures
