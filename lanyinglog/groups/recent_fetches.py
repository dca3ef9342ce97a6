"""Remembers which groups have workers without a connection. Such a worker shows itself only during its requests."""

from __future__ import annotations

from collections import OrderedDict

from lanyinglog.format.groups import POLLED_S

GROUPS_MAX = 65_536


class RecentFetches:
    def __init__(self) -> None:
        self._asked_at: OrderedDict[int, float] = OrderedDict()  # by `Group.number`, oldest first

    def note(self, number: int, now: float) -> None:
        """Records a request of a worker of the group ``number``."""
        self._asked_at[number] = now
        self._asked_at.move_to_end(number)
        if len(self._asked_at) > GROUPS_MAX:
            self._asked_at.popitem(last=False)

    def is_polled(self, number: int, now: float) -> bool:
        """Whether a worker of the group ``number`` has made a request within `POLLED_S`."""
        return number in self._asked_at and now - self._asked_at[number] < POLLED_S
