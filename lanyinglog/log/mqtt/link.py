"""A node's link to the leader for the updates of all its MQTT sessions. No I/O.

The link numbers the updates within the node's incarnation, and keeps each until this node has applied it. It sends them
in `Forward` messages, and again after an election or a silence. The leader replies nothing: every node applies every
entry, so the link reads the results from its own state machine (`machine.mqtt.sessions`), which ignores repetitions.
A result therefore means that a majority has synced the update, and that this node's reads include it.

The first `OpenSession` begins an incarnation, so a node without MQTT clients sends and writes nothing. The link gives
the incarnation up, and with it all connections, if the log has ended it, if it could not be begun in time, or if a
snapshot has skipped the results.

`UpdateLink` is the part that an edge's link shares (`edge_link`).

Bounds (P8): `PENDING_MAX` and `PENDING_BYTES_MAX`, twice as much for callers that ignore `has_capacity`, and one
`CloseSession` for each connection beyond that.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from itertools import islice

from lanyinglog.errors import BadRequest, Busy, LanyingError, Lost, OutcomeUnknown
from lanyinglog.format.mqtt_sessions import Acknowledged, ClosedBy, CloseSession, LogPosition, SessionResult, Update
from lanyinglog.machine.mqtt.commands import (
    ACKNOWLEDGED_AT_ONCE,
    POSITIONS_AT_ONCE,
    encode_acknowledged,
    encode_log_positions,
    encode_positions,
    encode_update,
)
from lanyinglog.machine.mqtt.sessions import MqttSessions, UpdateOutcome
from lanyinglog.raft.messages import UPDATE_BYTES_MAX, Forward

PENDING_MAX = 16_384
PENDING_BYTES_MAX = 16 << 20
FORWARD_BYTES = 512 << 10
"""A message takes no more updates once it has this size."""
FORWARDS_IN_FLIGHT_MAX = 3
"""Further updates wait for a result and then share a message, which saves system calls on both nodes."""
POSITIONS_S = 1.0
REPEAT_TIMEOUTS = 0.5
"""Election timeouts between two heartbeats, and without a result until the updates are sent again."""
BEGIN_TIMEOUTS = 4
"""Election timeouts for beginning an incarnation. A later CONNECT could take over its client's next connection."""
NO_SPACE = "the disk of the leader, or those of a majority, are full; reads continue"
_RESET = "this server has lost its MQTT connections, because it had no contact with the leader"

Done = Callable[[SessionResult | LanyingError], None]


class UpdateLink:
    """Numbers, sends and repeats the updates of an incarnation. A subclass begins that, and finds the results.

    ``now`` is monotonic seconds. The caller has `notify` called after any call that leaves `has_calls` true.
    """

    def __init__(self, timeout_s: float, uniform: Callable[[float, float], float]) -> None:
        self.incarnation = 0
        self.pending: deque[tuple[bytes, Done | None]] = deque()
        """The updates without a result. The first has the number after ``_answered``."""
        self.on_closed: Callable[[int, ClosedBy], None] = lambda epoch, why: None
        self.on_reset: Callable[[], None] = lambda: None
        self.timeout_s, self._uniform = timeout_s, uniform
        self._answered = self._pending_bytes = 0
        self._unsent: deque[bytes] = deque()  # the end of ``pending``
        self._in_flight: deque[int] = deque()  # the last number of each message
        self._leader: tuple[int, str | None] = (0, None)
        self._begin_by = self._repeat_at = self._heartbeat_at = self._positions_at = math.inf
        self._positions: dict[int, int] = {}
        self._log_positions: dict[tuple[int, str], tuple[int, LogPosition]] = {}  # by epoch and log
        self._acknowledged: dict[tuple[int, str], tuple[int, Acknowledged]] = {}
        self._calls: deque[tuple[Callable[..., None], tuple[object, ...]]] = deque()

    # ------------------------------------------------------------------------------------------------- the serving side
    @property
    def has_capacity(self) -> bool:
        return len(self.pending) < PENDING_MAX and self._pending_bytes < PENDING_BYTES_MAX

    def submit(self, update: Update, done: Done | None, now: float) -> None:
        """Queues ``update``. Raises `Lost`, `Busy` or `BadRequest`, but not for a `CloseSession`."""
        is_close = isinstance(update, CloseSession)
        if not is_close and (len(self.pending) >= 2 * PENDING_MAX or self._pending_bytes >= 2 * PENDING_BYTES_MAX):
            raise Busy(f"{len(self.pending)} updates of MQTT sessions are waiting for the leader")
        if not self.incarnation:
            error = Lost("the connection of this MQTT session has ended")
            if not is_close:
                raise error
            if done is not None:
                self._calls.append((done, (error,)))
            return
        body = encode_update(self.incarnation, self._answered + len(self.pending) + 1, update)
        if len(body) > UPDATE_BYTES_MAX:
            raise BadRequest(f"an update of an MQTT session has {len(body)} bytes; {UPDATE_BYTES_MAX} are allowed")
        self._queue(body, done)

    def _new_id(self) -> int:
        return int(self._uniform(1, 1 << 62))

    def _queue(self, body: bytes, done: Done | None) -> None:
        self.pending.append((body, done))
        self._unsent.append(body)
        self._pending_bytes += len(body)

    def note_position(self, epoch: int, position: int) -> None:
        if self.incarnation:
            self._positions[epoch] = position

    def note_log_position(self, epoch: int, position: LogPosition) -> None:
        if self.incarnation:
            self._log_positions[epoch, position.log] = epoch, position

    def note_acknowledged(self, epoch: int, acknowledged: Acknowledged) -> None:
        if self.incarnation:
            self._acknowledged[epoch, acknowledged.log] = epoch, acknowledged

    # ---------------------------------------------------------------------------------------------------------- sending
    @property
    def may_send(self) -> bool:
        return bool(self._unsent) and len(self._in_flight) < FORWARDS_IN_FLIGHT_MAX and self._leader[1] is not None

    def keep_time(self, term: int, leader: str | None, now: float) -> None:
        """Runs the timers: repeats unanswered updates after an election or a silence, gives up an incarnation that has
        not begun in time, and queues the noted positions. Call it in every step while there is an incarnation, and then
        `take`.
        """
        if (term, leader) != self._leader or now >= self._repeat_at:
            self._leader, self._repeat_at, self._heartbeat_at = (term, leader), math.inf, now
            self._unsent = deque(body for body, _ in self.pending)
            self._in_flight.clear()
        if now >= self._begin_by:
            self.reset()
        if self._positions or self._log_positions or self._acknowledged:
            self._positions_at = min(self._positions_at, now + POSITIONS_S)
            if now >= self._positions_at and self.has_capacity:
                self._queue_positions()

    def _queue_positions(self) -> None:
        positions, self._positions, self._positions_at = iter(self._positions.items()), {}, math.inf
        while some := list(islice(positions, POSITIONS_AT_ONCE)):
            self._queue(encode_positions(self.incarnation, self._answered + len(self.pending) + 1, some), None)
        others, self._log_positions = iter(self._log_positions.values()), {}
        while more := list(islice(others, POSITIONS_AT_ONCE)):
            self._queue(encode_log_positions(self.incarnation, self._answered + len(self.pending) + 1, more), None)
        beyond, self._acknowledged = iter(self._acknowledged.values()), {}
        while acks := list(islice(beyond, ACKNOWLEDGED_AT_ONCE)):
            self._queue(encode_acknowledged(self.incarnation, self._answered + len(self.pending) + 1, acks), None)

    def take(self, now: float, *, is_local: bool) -> Forward | None:
        """The next message for the leader, if any. There is no limit in flight if that ``is_local``."""
        if not self.incarnation or self._leader[1] is None or not (self.may_send or now >= self._heartbeat_at):
            return None
        first = self._answered + len(self.pending) - len(self._unsent) + 1
        bodies: list[bytes] = []
        size = 0
        while self._unsent and size < FORWARD_BYTES and len(self._in_flight) < FORWARDS_IN_FLIGHT_MAX:
            bodies.append(self._unsent.popleft())
            size += len(bodies[-1])
        self._heartbeat_at = now + REPEAT_TIMEOUTS * self.timeout_s
        if bodies:
            self._repeat_at = min(self._repeat_at, self._heartbeat_at)
            if not is_local:
                self._in_flight.append(first + len(bodies) - 1)
        return Forward(self._leader[0], self.incarnation, self._newest(), self._answered, first, tuple(bodies))

    def _newest(self) -> int:
        """The newest incarnation of this process that it knows to have begun."""
        return self.incarnation

    # ---------------------------------------------------------------------------------------------------------- results
    def _answer(self, number: int, outcome: UpdateOutcome) -> None:
        assert number == self._answered + 1, f"the result of update {number} follows that of {self._answered}"
        if len(self._unsent) == len(self.pending):  # it was to be repeated
            self._unsent.popleft()
        body, done = self.pending.popleft()
        self._answered, self._pending_bytes = number, self._pending_bytes - len(body)
        if done is not None:
            self._calls.append((done, (outcome,)))

    def _note_progress(self, now: float) -> None:
        """Forgets the messages in flight that are answered, and restarts the timer for repetitions. Call it after
        results.
        """
        while self._in_flight and self._in_flight[0] <= self._answered:
            self._in_flight.popleft()
        self._repeat_at = now + REPEAT_TIMEOUTS * self.timeout_s if self.pending else math.inf

    def reset(self) -> None:
        """Gives the incarnation up, and with it all connections."""
        self._calls.append((self.on_reset, ()))
        self._calls.extend((done, (OutcomeUnknown(_RESET),)) for _, done in self.pending if done is not None)
        self.incarnation = self._answered = self._pending_bytes = 0
        self._begin_by = self._repeat_at = self._positions_at = math.inf
        for collection in (self.pending, self._unsent, self._in_flight, self._positions, self._log_positions):
            collection.clear()
        self._acknowledged.clear()

    @property
    def has_calls(self) -> bool:
        return bool(self._calls)

    def notify(self) -> None:
        """Runs the callbacks that are due, in the log's order."""
        while self._calls:
            call, arguments = self._calls.popleft()
            call(*arguments)


class MqttLink(UpdateLink):
    """The link of ``node``, which finds its results in ``sessions``."""

    def __init__(self, node: str, sessions: MqttSessions, timeout_s: float, uniform: Callable[[float, float], float]):
        super().__init__(timeout_s, uniform)
        self.on_duty: Callable[[], None] = lambda: None
        self._node, self._sessions = node, sessions
        self._opened: dict[int, tuple[SessionResult, Done]] = {}  # by epoch: results that wait for earlier wills

    def begin(self, now: float) -> None:
        """Begins an incarnation, unless there is one. Call it before submitting `OpenSession`."""
        if not self.incarnation:
            self.incarnation = self._sessions.watched = self._new_id()
            self._begin_by = now + BEGIN_TIMEOUTS * self.timeout_s

    def _newest(self) -> int:
        return self._sessions.nodes.get(self._node, 0)

    def applied(self, now: float) -> None:
        """Turns the state machine's news into callbacks: results of updates, ended connections, and duties. Call it
        after an entry that had news.
        """
        sessions, answered = self._sessions, self._answered
        events, sessions.events, sessions.has_news = sessions.events, [], False
        for number, what in events:
            if isinstance(what, ClosedBy):
                self._closed(number, what)
                continue
            if sessions.wills.due and isinstance(what, SessionResult) and self._waits_for_will(what):
                self._hold_first(what)
            self._answer(number, what)
        if self._answered > answered:
            self._note_progress(now)
        if self._opened:
            self._release_opened()
        if self.incarnation in sessions.alive:
            self._begin_by = math.inf
        elif self.incarnation and (self._begin_by == math.inf or sessions.nodes.get(self._node) == self.incarnation):
            self.reset()
        if sessions.wills.due or sessions.has_more_to_forward or not (events or sessions.edges.changed):
            sessions.has_more_to_forward = False
            self._calls.append((self.on_duty, ()))

    def _waits_for_will(self, result: SessionResult) -> bool:
        return self._sessions.waits_for_will(result.session)

    def _hold_first(self, result: SessionResult) -> None:
        """Keeps the ``result`` of the first pending update from its callback."""
        body, done = self.pending[0]
        if done is not None:
            self._opened[result.session.epoch], self.pending[0] = (result, done), (body, None)

    def _release_opened(self) -> None:
        for epoch in [epoch for epoch, (result, _) in self._opened.items() if not self._waits_for_will(result)]:
            result, done = self._opened.pop(epoch)
            self._calls.append((done, (result,)))

    def _closed(self, epoch: int, why: ClosedBy) -> None:
        if epoch in self._opened:
            self._calls.append((self._opened.pop(epoch)[1], (Lost("the connection ended before its CONNACK"),)))
        else:
            self._calls.append((self.on_closed, (epoch, why)))

    def replace_state(self, sessions: MqttSessions) -> None:
        """Continues on the state of a snapshot, which has skipped entries and their results."""
        self._sessions = sessions
        if self.incarnation:
            self.reset()

    def reset(self) -> None:
        super().reset()
        self._calls.extend((done, (OutcomeUnknown(_RESET),)) for _, done in self._opened.values())
        self._sessions.watched = 0
        self._opened.clear()
