"""`KindTurns`: fair queuing among the kinds of a group's messages, so that a rare one passes a backlog of another.

It only proposes lanes. `keyed_queue.KeyedQueue` still delivers each lane in order, whatever the kinds in it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from itertools import islice, zip_longest

KINDS_MAX = 64
"""While this many kinds wait, all further ones count as one."""
TURN_LANES = 32
"""How many lanes of each kind one delivery considers first. The rest of it is in the order of the log."""

KindOf = Callable[[memoryview], Hashable]
"""Maps a message's payload to its kind. It never raises."""


class KindTurns:
    def __init__(self, kind_of: KindOf) -> None:
        self._kind_of = kind_of
        self._queued: OrderedDict[Hashable, OrderedDict[int, int]] = OrderedDict()  # messages, by kind and lane

    def add(self, lane: int, payload: memoryview) -> Hashable:
        """Counts a queued message. Returns its kind, for `remove`."""
        kind = self._kind_of(payload)
        lanes = self._queued.get(kind)
        if lanes is None:
            if len(self._queued) >= KINDS_MAX:
                kind = None  # all further kinds count as one
            lanes = self._queued.setdefault(kind, OrderedDict())
        lanes[lane] = lanes.get(lane, 0) + 1
        return kind

    def remove(self, lane: int, kind: Hashable) -> None:
        """Counts a message as delivered. Its kind has had its turn."""
        self._queued.move_to_end(kind)
        lanes = self._queued[kind]
        lanes[lane] -= 1
        if not lanes[lane]:
            del lanes[lane]
        if not lanes:
            del self._queued[kind]

    def clear(self) -> None:
        self._queued.clear()

    def lanes(self) -> Iterator[int]:
        """The oldest lanes, one of each kind in turn. Messages may be removed meanwhile."""
        oldest = [list(islice(lanes, TURN_LANES)) for lanes in self._queued.values()]
        return (lane for turn in zip_longest(*oldest) for lane in turn if lane is not None)
