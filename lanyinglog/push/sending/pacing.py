"""Decides how fast a provider is sent to, and when sending pauses. ``now`` is a monotonic time in seconds.

`ProviderHealth` has these states:

| state | begins | holds back | ends |
|---|---|---|---|
| ``halted`` | with `Verdict.HALT` | all sends | with any answer that is no halt and no retry |
| ``rejected`` | when most users' devices fail as suspect | bulk sends | when no longer most do |
| ``unavailable`` | when most users' devices get a retry | bulk sends | when no longer most do |

The last two do not hold back urgent sends, because users choose their tokens, and must not be able to stop each other's
notifications with bad ones. For the same reason each user counts once.

Some vendors refuse an uninstalled app as they refuse another app's token. Once a send has worked, the settings are not
the cause, and such refusals no longer count.

Web Push has several push services, of which one may fail alone. `ServiceHealth` gives each its own last two states.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import NamedTuple

from lanyinglog.push.addresses import HttpOrigin
from lanyinglog.push.providers.base import SendResult, Verdict

WINDOW_USERS = 50
USERS_MIN = 20
MOST = 0.8
PROBE_S_MIN = 1.0
PROBE_S_MAX = 60.0
OUTAGE_SHARE = 0.25
"""A deferred send waits at least this share of the outage so far, because each deferral writes it to the log again."""

BULK_SHARE = 0.8
"""Of a provider's rate. The rest is always free for urgent sends."""
BURST_S = 0.25
SLOWDOWN_MAX = 1 / 64
RECOVERY_PER_S = 1 / 120

TIMEOUTS_MAX = 5
ORIGIN_PROBE_S = 2.0
ORIGINS_MAX = 1_024
SLOW_S, SLOW_ALONE_S = 1.0, 5.0
"""How long a lane waits for a push service: if it has lately sent to another one too, and if not."""
OTHER_SERVICE_S = 600.0
LATE_FOR_S, QUICK_FOR_S = 60.0, 3.0
"""For how long a send that took over `SLOW_S` shows that its service works, and a quicker one that others may wait."""
UNANSWERED_MIN = 5
"""Fewer requests without an answer may be the fault of their devices."""


class ProviderProblem(NamedTuple):
    state: str
    reason: str


class ProviderHealth:
    """Judges a provider by its latest results. While it holds sends back, one at a time may go as a probe."""

    def __init__(self) -> None:
        self.problem: ProviderProblem | None = None
        self.has_sent = False
        self.probe_at = self.worked_at = self._answered_at = 0.0
        self._pause_s = PROBE_S_MIN
        self._latest: dict[str, str | None] = {}  # for each user, the state that its last result argues for
        self._votes: Counter[str | None] = Counter()
        self._reasons: dict[str | None, str] = {}

    def holds_back(self, *, bulk: bool) -> bool:
        return self.problem is not None and (bulk or self.problem.state == "halted")

    def probe_before(self, expires_at: float) -> float:
        """The time from which a send that expires at ``expires_at`` may go as a probe. In an outage, it does not wait
        for more than half of its time.
        """
        if self.problem is None or self.problem.state != "unavailable":
            return self.probe_at
        return min(self.probe_at, self._answered_at + max(PROBE_S_MIN, (expires_at - self._answered_at) / 2))

    def record(self, user: str, result: SendResult, now: float) -> SendResult:
        """Takes note of ``result``. Returns it, or a halt if it is a suspect failure and most are."""
        self.has_sent |= result.verdict is Verdict.SENT
        self._answered_at = now
        is_suspect = result.suspect and not (result.may_be_uninstalled and self.has_sent)
        is_halted = self.problem is not None and self.problem.state == "halted"
        vote = None
        if is_suspect:
            vote = "uninstalled" if result.may_be_uninstalled else "rejected"
        elif result.verdict is Verdict.RETRY and result.quota is None:
            vote = "unavailable"
        if result.verdict is Verdict.HALT:
            self.problem = ProviderProblem("halted", result.reason)
        elif not (is_halted and result.verdict is Verdict.RETRY and result.quota is None):
            self._vote(user, vote, result.reason)
        if self.problem is None or (vote is None and result.verdict is not Verdict.HALT):
            self.probe_at, self.worked_at, self._pause_s = now, now, PROBE_S_MIN
        elif now >= self.probe_at:  # the other requests that were in flight do not lengthen the pause
            self.probe_at, self._pause_s = now + self._pause_s, min(2 * self._pause_s, PROBE_S_MAX)
        if is_suspect and self.problem is not None:
            return SendResult(Verdict.HALT, result.reason)
        return result

    def _vote(self, user: str, vote: str | None, reason: str) -> None:
        if user in self._latest:
            self._votes[self._latest.pop(user)] -= 1
        elif len(self._latest) == WINDOW_USERS:
            self._votes[self._latest.pop(next(iter(self._latest)))] -= 1
        self._latest[user], self._reasons["rejected" if vote == "uninstalled" else vote] = vote, reason
        self._votes[vote] += 1
        users = len(self._latest)
        rejected = self._votes["rejected"] + (0 if self.has_sent else self._votes["uninstalled"])
        if users >= USERS_MIN and rejected + self._votes["unavailable"] >= MOST * users:
            state = "rejected" if rejected >= self._votes["unavailable"] else "unavailable"
            self.problem = ProviderProblem(state, self._reasons[state])
        else:
            self.problem = None


class ServiceHealth:
    """Judges each push service of a provider by its own results."""

    def __init__(self) -> None:
        self._services: dict[str, ProviderHealth] = {}  # the least recently used first
        self._problems: dict[str, ProviderProblem] = {}

    @property
    def problem(self) -> ProviderProblem | None:
        """A problem that names all failing services, with the state and the reason of the first. None if none fails."""
        first = next(iter(self._problems.values()), None)
        whose = f" ({next(iter(self._problems))})" if len(self._problems) > 1 else ""
        return first and first._replace(reason=f"at {', '.join(self._problems):.200}: {first.reason}{whose}")

    def record(self, service: str, user: str, result: SendResult, now: float) -> SendResult:
        """Counts ``result`` towards the health of ``service``. Returns it, or a halt if it is a suspect failure and
        most are.
        """
        health = self._services.pop(service) if service in self._services else ProviderHealth()
        self._services[service] = health
        if len(self._services) > ORIGINS_MAX:
            del self._services[oldest := next(iter(self._services))]
            self._problems.pop(oldest, None)
        result = health.record(user, result, now)
        if health.problem is None:
            self._problems.pop(service, None)
        else:
            self._problems[service] = health.problem
        return result

    def deferral(self, service: str, now: float, expires_at: float) -> SendResult | None:
        """Returns a result that defers a send, if ``service`` fails and it is not time for a probe. None if the send
        may go.
        """
        if (problem := self._problems.get(service)) is None:
            return None
        health = self._services[service]
        if (wait_s := health.probe_before(expires_at) - now) <= 0:
            return None
        wait_s = max(wait_s, OUTAGE_SHARE * (now - health.worked_at))
        return SendResult(Verdict.RETRY, problem.reason, deferred_s=wait_s)


class SendPacer:
    """Spaces sends to ``rate_per_s`` devices. Urgent sends use up the rate for bulk ones, but never wait for them."""

    def __init__(self, rate_per_s: float) -> None:
        self._rate_per_s = rate_per_s
        self._urgent_at = self._bulk_at = -float("inf")
        self._slowed_to, self._slowed_at = 1.0, -float("inf")

    def reserve(self, devices: int, now: float, *, bulk: bool) -> float:
        """Books a request for ``devices``, and returns the time before which it must not be sent."""
        cost_s, bulk_at = devices / self._rate_per_s, max(self._bulk_at, now - BURST_S)
        if bulk:
            self._bulk_at = bulk_at + cost_s / (BULK_SHARE * self._share(now))
            return bulk_at
        urgent_at = max(self._urgent_at, now - BURST_S)
        self._urgent_at, self._bulk_at = urgent_at + cost_s, bulk_at + cost_s
        return urgent_at

    def slow_down(self, now: float) -> None:
        """Halves the bulk rate, at most once a second. It recovers within two minutes."""
        if now - self._slowed_at >= 1:
            self._slowed_to, self._slowed_at = max(self._share(now) / 2, SLOWDOWN_MAX), now

    def _share(self, now: float) -> float:
        return min(1.0, self._slowed_to + (now - self._slowed_at) * RECOVERY_PER_S)


class RequestWindows:
    """A lane's requests in flight: up to ``size`` for each service, so that one that hangs takes no other's.

    A service that works slowly is waited for up to ``late_s``, once the quick ones have nothing more to send. Otherwise
    it would get only one window for each round of retries, whose pauses double.
    """

    def __init__(self, size: int, late_s: float = SLOW_ALONE_S) -> None:
        self._size, self._late_s = size, late_s
        self._late_until: dict[str, float] = {}
        self._quick_until = -math.inf
        self._began: dict[str, list[float]] = {}  # when each request began, the oldest first
        self._unanswered: Counter[str] = Counter()  # how many of them began after the last one ended
        self._latest: str | None = None
        self._alternated_at = -math.inf

    def begin(self, service: str, now: float) -> None:
        """Counts a request, until `end` gets the same arguments."""
        if self._latest not in (None, service):
            self._alternated_at = now
        self._latest = service
        self._began.setdefault(service, []).append(now)
        self._unanswered[service] += 1

    def end(self, service: str, began_at: float) -> None:
        self._began[service].remove(began_at)
        del self._unanswered[service]
        if not self._began[service]:
            del self._began[service]

    def succeeded(self, service: str, began_at: float, now: float) -> None:
        if now - began_at >= SLOW_S:
            self._late_until = {late: until for late, until in self._late_until.items() if until > now}
            self._late_until[service] = now + LATE_FOR_S
        elif self._late_until.get(service, now) <= now:
            self._quick_until = now + QUICK_FOR_S

    def is_full(self, service: str) -> bool:
        return len(self._began.get(service, ())) >= self._size

    def slow_at(self, service: str, now: float) -> float:
        """When ``service`` counts as slow, unless a request ends: it answers nothing, or half a full window is late."""
        if not service:  # nothing else waits in this lane
            return math.inf
        since = self._began[service][self._size // 2] if self.is_full(service) else math.inf
        if (unanswered := self._unanswered[service]) >= UNANSWERED_MIN:
            since = min(since, self._began[service][UNANSWERED_MIN - 1 - unanswered])
        if self._quick_until <= now < self._late_until.get(service, now):
            return since + self._late_s
        return since + (SLOW_S if now - self._alternated_at < OTHER_SERVICE_S else SLOW_ALONE_S)


class SilentOrigins:
    """A circuit breaker for each server. Web Push has several, and the requests that wait for a silent one would
    otherwise take all places from the others."""

    def __init__(self) -> None:
        self._timeouts: dict[HttpOrigin, tuple[int, float]] = {}  # how many in a row, and when to probe

    def admits(self, origin: HttpOrigin, now: float) -> bool:
        timeouts, probe_at = self._timeouts.get(origin, (0, 0.0))
        if timeouts < TIMEOUTS_MAX:
            return True
        if now >= probe_at:
            self._timeouts[origin] = timeouts, now + ORIGIN_PROBE_S
        return now >= probe_at

    def timed_out(self, origin: HttpOrigin) -> None:
        timeouts, probe_at = self._timeouts.pop(origin, (0, 0.0))
        if len(self._timeouts) == ORIGINS_MAX:
            del self._timeouts[next(iter(self._timeouts))]
        self._timeouts[origin] = timeouts + 1, probe_at

    def answered(self, origin: HttpOrigin) -> None:
        self._timeouts.pop(origin, None)
