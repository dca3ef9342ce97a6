"""The one rule by which a client decides that a node is gone. No I/O: `watcher` applies it to each connection.

Silence does not tell a frozen node from a busy one, or from a slow link. So a client does not guess. It keeps a silent
connection, dials a spare one, and uses whichever answers first.

| state | begins | the client then |
|---|---|---|
| answering | with any byte from the node | pings once it has waited for half of `Timing.silence_s` |
| late | shortly before the other half is over | has its other connections to that node ping too |
| suspect | one handshake before that, if the answer is overdue | dials a spare connection |
| silent | when the other half is over, and the answer is overdue | sends no new request on the connection |
| replaced | when it is silent, and the spare has answered | continues on the spare |
| gone | when it has been silent for `KEPT_SILENCES` times as long | closes the connection, and goes on dialling |

An answer is overdue by the round trip that was measured, so a failure of one node never slows down the next failover.
``web/sdk/network/liveness.ts`` is the port to JavaScript.
"""

from __future__ import annotations

import math
from collections import deque
from enum import Enum, IntEnum
from typing import NamedTuple

STEPS = 8
"""`Timing.silence_s` has this many steps. A connection that is late is checked once in each."""
HANDSHAKE_ROUND_TRIPS = 3
"""The round trips of connecting: TCP, TLS and the welcome."""
LATE_PINGS = 2
"""So many late answers in a row show a long round trip. One alone may be a pause of the node."""
ROUND_TRIP_S_MAX = 8.0
KEPT_SILENCES = 11
"""By default a connection is gone 14.4 s after a request, so that one such wait fits into a timeout of 15 s."""
UPLOAD_BYTES_S_MIN = 2_000
"""What a link of 20 kbit/s carries, which is the slowest that clients support."""


class State(IntEnum):
    ANSWERING = 0
    LATE = 1
    SUSPECT = 2
    SILENT = 3
    REPLACED = 4
    GONE = 5


class Spare(Enum):
    """Which node has answered on a spare connection."""

    NONE = "none"
    SAME_NODE = "same node"
    OTHER_NODE = "other node"


class Observation(NamedTuple):
    """What is known about a connection at one check."""

    heard_at: float
    reply_due_since: float | None = None
    quiet_s_max: float = math.inf
    """How long the node may send nothing before it is pinged, although no reply is due."""
    queue_s: float = 0.0
    """How long a ping may wait behind other frames, at the measured rate of a slow link."""
    unconfirmed_bytes: int = 0
    wants_small_frames: bool = False
    spare: Spare = Spare.NONE
    kept_s_max: float = math.inf
    """How long the connection's user can wait for a silent node."""
    replacing_is_futile: bool = False
    """Whether new connections have lately fallen silent like those that they replaced."""


class CheckResult(NamedTuple):
    state: State
    check_at: float
    """When to check again at the latest. A new wait, a `Liveness.doubt` or a spare needs a check at once."""
    must_ping: bool = False


class _Ping(NamedTuple):
    """A ping without an answer, and when each state begins unless one comes."""

    sent_at: float
    late_at: float
    suspect_at: float
    silent_at: float


class Liveness:
    """Judges one connection, whose welcome came ``greeting_s`` after the hello."""

    def __init__(self, silence_s: float, greeting_s: float) -> None:
        self._silence_s = silence_s
        self._step_s = silence_s / STEPS
        self._distance_s = min(greeting_s, silence_s / 4)  # a longer greeting may have met a busy node
        self._ping_times_s: deque[float] = deque(maxlen=LATE_PINGS)  # since the last answer that needed no ping
        self._heard_at = -math.inf
        self._ping: _Ping | None = None
        self._doubted_until: float | None = None
        self._verdict = CheckResult(State.ANSWERING, math.inf)
        self._was_postponed = False

    @property
    def silent_at(self) -> float:
        """When the connection counts as silent, unless its ping is answered."""
        if self._ping is None:
            return math.inf
        return self._ping.silent_at

    def doubt(self, silent_at: float) -> None:
        """Makes the next check ping at once, because another connection to the node is late and counts as silent at
        ``silent_at``. Both then cost one wait.
        """
        self._doubted_until = silent_at

    def forget_round_trip(self) -> None:
        """Forgets the measured times of pings. The late answers were the server's fault, so the next ones must count as
        late too.
        """
        self._ping_times_s.clear()

    def check(self, now: float, seen: Observation) -> CheckResult:
        if seen.heard_at != self._heard_at:
            self._note_answer(seen.heard_at)
        if self._ping is None:
            self._verdict = self._check_answering(now, seen)
        else:
            self._verdict = self._check_pinged(now, seen, self._ping)
        self._doubted_until = None
        return self._verdict

    def _note_answer(self, heard_at: float) -> None:
        if self._ping is None:
            self._ping_times_s.clear()
        else:
            self._ping_times_s.append(heard_at - self._ping.sent_at)
        self._heard_at = heard_at
        self._ping = None
        self._was_postponed = False

    def _check_answering(self, now: float, seen: Observation) -> CheckResult:
        ping_at = seen.heard_at + seen.quiet_s_max
        if seen.reply_due_since is not None:
            waiting_since = max(seen.heard_at, seen.reply_due_since)
            ping_at = min(ping_at, waiting_since + self._silence_s / 2)
        if now < ping_at and self._doubted_until is None:
            return CheckResult(State.ANSWERING, ping_at)
        self._ping = self._plan_ping(now, seen)
        return CheckResult(State.ANSWERING, self._ping.late_at, must_ping=True)

    def _plan_ping(self, now: float, seen: Observation) -> _Ping:
        round_trip_s = self._round_trip_s(seen)
        overdue_at = now + round_trip_s + max(round_trip_s / 2, 2 * self._step_s)
        silent_at = max(now + self._silence_s / 2, overdue_at)
        if self._doubted_until is not None:
            overdue_at = now + round_trip_s + self._step_s
            silent_at = max(self._doubted_until, overdue_at)
        elif seen.reply_due_since is not None and not self._ping_times_s:
            # Replies have been prompt so far, so the request has served as an earlier ping.
            overdue_at = max(overdue_at - self._silence_s / 2, now + self._step_s / 2)
        suspect_at = max(overdue_at, silent_at - HANDSHAKE_ROUND_TRIPS * self._distance_s)
        late_at = min(suspect_at, silent_at - self._step_s)
        return _Ping(now, late_at, suspect_at, silent_at)

    def _round_trip_s(self, seen: Observation) -> float:
        round_trip_s = self._distance_s + seen.queue_s
        if len(self._ping_times_s) == LATE_PINGS:
            round_trip_s = max(round_trip_s, min(self._ping_times_s))
        return min(round_trip_s, ROUND_TRIP_S_MAX)

    def _check_pinged(self, now: float, seen: Observation, ping: _Ping) -> CheckResult:
        next_step_at = now + self._step_s
        has_paused = now > self._verdict.check_at + self._step_s
        self._was_postponed = has_paused and not self._was_postponed
        if self._was_postponed:  # this process has stood still, and may not have read the answer yet
            return CheckResult(self._verdict.state, next_step_at)
        if now < ping.late_at:
            return CheckResult(State.ANSWERING, ping.late_at)
        if now < ping.suspect_at:
            return CheckResult(State.LATE, ping.suspect_at)
        if now < ping.silent_at:
            return CheckResult(State.SUSPECT, min(next_step_at, ping.silent_at))
        return CheckResult(self._state_when_silent(now - ping.silent_at, seen), next_step_at)

    def _state_when_silent(self, silent_s: float, seen: Observation) -> State:
        kept_s = KEPT_SILENCES * self._silence_s
        upload_s = seen.unconfirmed_bytes / UPLOAD_BYTES_S_MIN
        # On a poor link a handshake can pass an upload. Beginning that again each time would never finish it.
        may_be_uploading = seen.wants_small_frames and silent_s < min(upload_s, kept_s)
        if seen.spare is Spare.OTHER_NODE:
            return State.REPLACED
        if seen.spare is Spare.SAME_NODE and not may_be_uploading and not seen.replacing_is_futile:
            return State.REPLACED
        if silent_s >= min(kept_s + upload_s, seen.kept_s_max):
            return State.GONE
        return State.SILENT
