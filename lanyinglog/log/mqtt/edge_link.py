"""An edge's link to the leader for the updates of all its MQTT sessions. No I/O.

It numbers and repeats updates as a node's link does (`link`). But an edge applies no entries, so the results come
in reports from the leader (`relay`), and they go on where they were when the edge attaches to another leader.

Invariants

1. No update is numbered before the leader has confirmed the incarnation, and no incarnation is asked for twice. So
   the log can forget one that has ended: no late message can begin it again.
2. A result with a session is passed on only when the edge's feed has reached its seq, as a node's reads would have.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from lanyinglog.errors import NoLeader, ProtocolError, StorageFull
from lanyinglog.format.mqtt_sessions import PLAIN_SUCCESS, ClosedBy, OpenSession, SessionResult, Update, needs_space
from lanyinglog.log.mqtt.link import NO_SPACE, Done, UpdateLink
from lanyinglog.log.mqtt.reports import EdgeReport
from lanyinglog.wire.mqtt import MqttAttach


class EdgeLink(UpdateLink):
    """The link of the edge process ``name``."""

    def __init__(self, name: str, timeout_s: float, uniform: Callable[[float, float], float]) -> None:
        super().__init__(timeout_s, uniform)
        self._name = name
        self._asked = 0  # the incarnation in the last `attach`
        self._events = self._reported = 0
        self._held: deque[tuple[int, EdgeReport]] = deque()  # each with the seq that it waits for
        self._has_space = True

    def submit(self, update: Update, done: Done | None, now: float) -> None:
        """Queues ``update`` for the leader, or raises a definite error. `MqttLog.submit` lists the errors."""
        if isinstance(update, OpenSession) and not self.incarnation:
            raise NoLeader("this edge has no contact with a leader")
        if not self._has_space and needs_space(update):
            raise StorageFull(NO_SPACE)
        super().submit(update, done, now)

    def attach(self) -> MqttAttach:
        """The first message on a new connection to the leader. `take` may follow once a report has come."""
        self._asked = self.incarnation or self._new_id()
        return MqttAttach(self._name, self._asked, not self.incarnation, self._reported, self._events)

    def receive(self, report: EdgeReport) -> None:
        """Queues the results in a report of the leader, for `release` to pass on. Raises `ProtocolError`."""
        if not self._reported <= report.number <= self._answered + len(self.pending):
            raise ProtocolError(f"the leader reports update {report.number} of MQTT sessions after {self._reported}")
        self.incarnation, self._has_space = self._asked, report.has_space
        if report.events or report.number > self._reported:
            seqs = [what.stored.first_seq - 1 for _, what in report.events if isinstance(what, SessionResult)]
            self._held.append((max(seqs, default=0), report))
            self._events, self._reported = self._events + len(report.events), report.number

    @property
    def awaited_seq(self) -> int | None:
        """The seq that the feed must reach before `release` has more results."""
        return self._held[0][0] if self._held else None

    def release(self, last_seq: int, now: float) -> None:
        """Passes on the results that a feed which has reached ``last_seq`` allows."""
        answered = self._answered
        while self._held and self._held[0][0] <= last_seq:
            _, report = self._held.popleft()
            for number, what in report.events:
                if isinstance(what, ClosedBy):
                    self._calls.append((self.on_closed, (number, what)))
                else:
                    self._succeed_through(number - 1)
                    self._answer(number, what)
            self._succeed_through(report.number)
        if self._answered > answered:
            self._note_progress(now)

    def _succeed_through(self, number: int) -> None:
        while self._answered < number:
            self._answer(self._answered + 1, PLAIN_SUCCESS)

    def reset(self) -> None:
        super().reset()
        self._asked = self._events = self._reported = 0
        self._held.clear()
