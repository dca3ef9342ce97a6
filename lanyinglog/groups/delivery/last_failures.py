"""Why messages last failed, for operators. A leader keeps this in memory, for all groups of its log. No I/O."""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from lanyinglog.groups.delivery.failure_streaks import FailureStreaks
from lanyinglog.machine.groups import FAILED_MAX, Group

KEPT_MAX = 2 * FAILED_MAX
"""The newest failures that are kept. With the longest reasons and traces, they take about 50 MB."""


class LastFailure(NamedTuple):
    """The failure that brought a message's count to ``failures``, at the wall time ``at_ns``."""

    failures: int
    reason: str
    trace: str
    at_ns: int


class LastFailures:
    def __init__(self) -> None:
        self._failures: OrderedDict[tuple[str, int], LastFailure] = OrderedDict()  # by group and seq
        self.streaks = FailureStreaks()

    def note(self, name: str, seq: int, failure: LastFailure) -> None:
        self._failures[name, seq] = failure
        self._failures.move_to_end((name, seq))
        if len(self._failures) > KEPT_MAX:
            self._failures.popitem(last=False)

    def of(self, name: str, group: Group, seq: int) -> LastFailure | None:
        """Returns the last failure of message ``seq``. None if it is not among the group's failed ones, or if this
        leader does not know why.
        """
        if not group.failed.count_of(seq):
            return None
        return self._failures.get((name, seq))
