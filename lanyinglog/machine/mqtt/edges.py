"""The incarnations of edge processes, and what the log has to tell them. `mqtt_sessions` begins and ends them.

An edge applies no entries, so the leader sends it the results of its updates (`log.mqtt.relay`). Most results are a
plain success, which follows from the incarnation's number. The others are *events*: a refusal, a session that was
opened or whose subscriptions have changed, and a connection that the log has ended.

The number of an incarnation's events is replicated. The latest events themselves are only in each node's memory, so
that a new leader can send those that the old one has not. If it lacks some, the edge gives its incarnation up.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from lanyinglog.errors import LanyingError
from lanyinglog.format.mqtt_sessions import ClosedBy, SessionResult

KEPT_WEIGHT_MAX = 200_000
"""For the events of all edges. One weighs `_EVENT_WEIGHT`, plus the subscriptions and deliveries of its session."""
_EVENT_WEIGHT = 8


class EdgeEvent(NamedTuple):
    """The result of the update ``number``. With `ClosedBy`, ``number`` is the epoch of the connection."""

    number: int
    what: SessionResult | LanyingError | ClosedBy


@dataclass(slots=True)
class EdgeIncarnation:
    """One incarnation of an edge process, with its latest events. ``name`` is that of the process, and ``events``
    counts all that it has had.
    """

    name: str
    events: int = 0
    kept: deque[EdgeEvent] = field(default_factory=deque)
    unsent: deque[EdgeEvent] | None = None
    """While a relay of this node serves it: the events that this has yet to send."""


class EdgeIncarnations:
    def __init__(self) -> None:
        self.by_id: dict[int, EdgeIncarnation] = {}
        self.changed: dict[int, None] = {}
        """Those that have a relay here, and news for it."""
        self._kept: deque[tuple[EdgeIncarnation, int]] = deque()  # for each event, oldest first: whose, and its weight
        self._kept_weight = 0

    def note(self, id: int, event: EdgeEvent | None) -> bool:
        """Notes an event of ``id``, or None for a plain success. Returns whether a relay has to send it."""
        edge = self.by_id[id]
        if event is not None:
            edge.events += 1
            self._keep(edge, event)
        if edge.unsent is None:
            return False
        if event is not None:
            edge.unsent.append(event)
        self.changed[id] = None
        return True

    def _keep(self, edge: EdgeIncarnation, event: EdgeEvent) -> None:
        weight = _EVENT_WEIGHT
        if isinstance(event.what, SessionResult):
            weight += len(event.what.session.subscriptions) + len(event.what.session.outbound)
        edge.kept.append(event)
        self._kept.append((edge, weight))
        self._kept_weight += weight
        while self._kept_weight > KEPT_WEIGHT_MAX:
            oldest, weight = self._kept.popleft()
            oldest.kept.popleft()
            self._kept_weight -= weight

    def watch(self, id: int, seen: int) -> deque[EdgeEvent] | None:
        """The events of ``id`` after the first ``seen``, to which later ones are added. None if some are gone."""
        edge = self.by_id[id]
        if not 0 <= edge.events - seen <= len(edge.kept):
            return None
        edge.unsent = deque(islice(edge.kept, len(edge.kept) - (edge.events - seen), None))
        return edge.unsent

    def unwatch(self, id: int, unsent: deque[EdgeEvent]) -> None:
        if (edge := self.by_id.get(id)) is not None and edge.unsent is unsent:
            edge.unsent = None

    def remove(self, id: int) -> None:
        if (edge := self.by_id.pop(id, None)) is not None and edge.unsent is not None:
            self.changed[id] = None
