"""Decides when one webhook may send, and what each answer means for its message. No I/O.

| answer | the message | the webhook |
|---|---|---|
| 2xx | is acknowledged | regains its concurrency |
| 410 | is released | is paused |
| 429; 502, 503 or 504 with ``Retry-After`` | is released | halves its concurrency, and waits |
| a *refusal* of this message, such as 400 | fails | |
| 502, 503 or 504 without ``Retry-After``; a timeout | fails | halves its concurrency; may be down |
| any other status, or none | fails | may be down |

A released message has not used up an attempt. A failed one is retried by its group's schedule.

A circuit breaker keeps an outage from using up the attempts of the whole backlog. When `FAILING_KEYS_MAX` keys have
failed in a row, the webhook only *probes*: it sends one message at a time, with backoff, and releases it if it fails.
A released message goes behind the others, so the probes change keys. One key can't open the breaker, because its
message may be at fault.

So may many messages, if the receiver answers 500 to one type of event. While it answers at all, the webhook therefore
*searches* its backlog: it passes over the messages that have failed, and probes with each other one without backoff.
Once one has succeeded, the failures of those *suspects* are their own, and do not open the breaker again.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Hashable
from enum import Enum, auto
from typing import NamedTuple

from lanyinglog.push.webhooks.concurrency import ConcurrencyLimit
from lanyinglog.push.webhooks.settings import CONCURRENCY, WebhookLimits

FAILING_KEYS_MAX = 5
RETRYING_MAX = 5_000
"""With this many messages waiting for a retry, other failures than refusals open the breaker too.

At twice as many, their group stops. So while the receiver takes other messages, refused ones become dead letters.
"""
ACCEPTING_S = 60.0
"""For that, it must have taken a message within this time."""
FAILURES_PER_COUNT = 100
"""Only the leader knows how many wait, so it is asked after this many failures."""
SEARCHED_MAX = 5_000
"""When this many probes have failed, the fault is not that of their messages."""
SUSPECTS_MAX = RETRYING_MAX + SEARCHED_MAX
PASSED_PER_S = 100
"""How many messages a search passes over, on average. The leader reads and delivers each of them again."""
WAIT_S_MIN = 1.0
WAIT_S_MAX = 60.0
"""The backoff between probes, and after a 429 without ``Retry-After``."""
RATE_SLACK_S = 0.01
"""A request that begins this much late does not delay the next one. Otherwise timers would lower a high rate."""
THROTTLED_ROUNDS_MAX = 5
"""Backpressure is normal. It counts as a problem after this many waits without a success."""
THROTTLED_S_MIN = 60.0
"""Or if a single wait is this long."""
DOWN_S_MAX = 5 * 24 * 3_600
"""A webhook is paused when it has been tried in vain for this long."""
UNTRIED_S_MAX = 3_600
"""The time between two attempts counts for at most the longest ``Retry-After``. The cluster may have been off."""

_OVERLOADED = (429, 502, 503, 504)
_REFUSALS = (400, 409, 412, 413, 415, 422)
"""These are about the message. A 401, 403 or 404 may be about the URL or the credentials, and so about all of them."""


class AttemptVerdict(Enum):
    ACK = auto()
    FAIL = auto()
    RELEASE = auto()
    PAUSE = auto()
    REJECT = auto()


class WebhookAttempt(NamedTuple):
    message: Hashable
    key: Hashable
    round: int
    """Requests that were under way together slow the webhook down only once."""
    began: float
    under_way: int


class WebhookFlow:
    """The concurrency, rate and circuit breaker of one webhook in one pusher. ``now`` is monotonic seconds."""

    def __init__(self, limits: WebhookLimits) -> None:
        self.problem: str | None = None
        """``down``, ``refused`` or ``too_many_retries`` while the breaker is open; ``throttled``; or None."""
        self._concurrency = ConcurrencyLimit(limits.concurrency or CONCURRENCY, limits.timeout_s)
        self._interval_s = 1 / limits.rate if limits.rate else 0.0
        self._round = 0
        self._waits = 0  # since the last success
        self._resume_at = self._rate_at = self._probe_at = self._search_at = self._accepted_at = -math.inf
        self._throttled_until = -math.inf  # a request that was under way may succeed meanwhile
        self._failing_keys: set[Hashable] = set()
        self._suspects: OrderedDict[Hashable, None] = OrderedDict()
        self._passed: set[Hashable] = set()  # in this pass through the backlog
        self._failed_probes = 0
        self._is_searching = self._has_too_many_retries = self._has_uncounted_error = False
        self._uncounted_failures = 0

    @property
    def in_flight(self) -> int:
        return self._concurrency.under_way

    @property
    def is_probing(self) -> bool:
        return self.problem not in (None, "throttled")

    @property
    def limit(self) -> int:
        """How many requests may be under way."""
        return 1 if self.is_probing else self._concurrency.value

    def assume_down(self) -> None:
        """Opens the circuit breaker, so that sending begins with a probe, because another pusher has found the receiver
        down.
        """
        self.problem = "down"

    def wait_s(self, now: float) -> float:
        """How long until a message should be offered to `admits`. Infinite if a request has to end first."""
        if self.in_flight >= self.limit:
            return math.inf
        probe_at = min(self._probe_at, self._search_at) if self._is_searching else self._probe_at
        return max(now, self._resume_at, self._rate_at, probe_at if self.is_probing else now) - now

    def admits(self, message: Hashable, now: float) -> bool:
        """Whether to send ``message`` now. Otherwise release it."""
        if self.wait_s(now):
            return False
        if not self.is_probing or now >= self._probe_at or message not in self._suspects:
            return True
        if message in self._passed:
            self._search_at = now + max(WAIT_S_MIN, len(self._passed) / PASSED_PER_S)
            self._passed.clear()
        else:
            self._passed.add(message)
        return False

    def begin(self, message: Hashable, key: Hashable | None, now: float) -> WebhookAttempt:
        """Records a request. Call `end` when it is over, however it ends."""
        self._concurrency.begin(now)
        self._rate_at = max(self._rate_at, now - RATE_SLACK_S) + self._interval_s if self._interval_s else -math.inf
        return WebhookAttempt(message, message if key is None else key, self._round, now, self.in_flight)

    def end(self, attempt: WebhookAttempt) -> None:
        self._concurrency.end(attempt.began)

    def judge(
        self, attempt: WebhookAttempt, status: int | None, now: float, retry_after_s: float | None = None
    ) -> AttemptVerdict:
        """Records the answer to ``attempt``, and returns what is to be done with its message. ``status`` is None if
        there was no answer.
        """
        is_success = status is not None and 200 <= status < 300
        if status is not None:
            self._concurrency.answered(attempt.began, attempt.under_way, now, is_success=is_success)
        if is_success:
            self._suspects.pop(attempt.message, None)
            self._accepted_at = now
            self._close(now)
            return AttemptVerdict.ACK
        if status == 410:
            return AttemptVerdict.PAUSE
        is_new_round = attempt.round == self._round
        if status in _OVERLOADED:
            if is_new_round:
                self._concurrency.overloaded()
                self._round += 1
            if status == 429 or retry_after_s is not None:
                self._throttle(now, retry_after_s, is_new_round=is_new_round)
                return AttemptVerdict.RELEASE
        return self._judge_failure(attempt, status, now, is_new_round=is_new_round)

    def _throttle(self, now: float, retry_after_s: float | None, *, is_new_round: bool) -> None:
        self._resume_at = max(self._resume_at, now + max(retry_after_s or 0, WAIT_S_MIN))
        if is_new_round:
            wait_s = min(self._next_wait_s(), WAIT_S_MAX if retry_after_s is None else retry_after_s)
            self._resume_at = max(self._resume_at, now + wait_s)
        if (retry_after_s or 0) >= THROTTLED_S_MIN:
            self._throttled_until = self._resume_at
        if self.problem is None and (self._waits >= THROTTLED_ROUNDS_MAX or now < self._throttled_until):
            self.problem = "throttled"

    def _judge_failure(
        self, attempt: WebhookAttempt, status: int | None, now: float, *, is_new_round: bool
    ) -> AttemptVerdict:
        may_be_its_own = status not in (None, 503)
        was_suspect = may_be_its_own and attempt.message in self._suspects
        if may_be_its_own:
            self._suspects[attempt.message] = None
            if len(self._suspects) > SUSPECTS_MAX:
                self._suspects.popitem(last=False)
        self._is_searching = may_be_its_own and self._failed_probes < SEARCHED_MAX
        is_refusal = status in _REFUSALS
        if is_refusal and self.is_probing:
            self._close(now)
        if self.is_probing:
            self._failed_probes += 1
            if is_new_round and now >= self._probe_at:
                self._open("down", now)
            return AttemptVerdict.RELEASE
        self._uncounted_failures += 1
        if is_refusal:
            is_rejected = self._has_too_many_retries and now - self._accepted_at < ACCEPTING_S
            return AttemptVerdict.REJECT if is_rejected else AttemptVerdict.FAIL
        self._has_uncounted_error = True
        if not was_suspect:
            self._failing_keys.add(attempt.key)
        if len(self._failing_keys) >= FAILING_KEYS_MAX:
            self._open("down", now)
        return AttemptVerdict.FAIL

    def timed_out(self, attempt: WebhookAttempt, now: float) -> AttemptVerdict:
        """Records that ``attempt`` has timed out, and returns what is to be done with its message. The receiver may
        still run the request. The next one waits for that, or it would time out behind it.
        """
        self._concurrency.timed_out(attempt.under_way, now)
        self._resume_at = max(self._resume_at, now) + self._concurrency.service_s
        return self.judge(attempt, None, now)

    def refused(self, attempt: WebhookAttempt, now: float) -> AttemptVerdict:
        """Records that the pusher may not connect to the address: it opens the breaker, and has the message released,
        since that is not at fault.
        """
        self._is_searching = False
        if attempt.round == self._round:
            self._open("refused", now)
        return AttemptVerdict.RELEASE

    def take_count_request(self) -> bool:
        """Whether the caller should now ask how many messages wait for a retry, and pass that to `count_retrying`."""
        is_due = self._uncounted_failures >= FAILURES_PER_COUNT
        if is_due:
            self._uncounted_failures = 0
        return is_due

    def count_retrying(self, messages: int, now: float) -> None:
        if not self._has_too_many_retries:
            self._accepted_at = -math.inf  # a receiver that has begun to refuse everything must get no dead letters
        self._has_too_many_retries = messages >= RETRYING_MAX
        if self._has_too_many_retries and self._has_uncounted_error and not self.is_probing:
            self._open("too_many_retries", now)
        self._has_uncounted_error = False

    def _open(self, problem: str, now: float) -> None:
        self.problem = problem
        self._round += 1
        self._probe_at = now + self._next_wait_s()

    def _close(self, now: float) -> None:
        self.problem = "throttled" if now < self._throttled_until else None
        self._waits, self._failed_probes, self._search_at = 0, 0, -math.inf
        self._failing_keys.clear()
        self._passed.clear()

    def _next_wait_s(self) -> float:
        self._waits += 1
        return min(WAIT_S_MIN * 2.0 ** min(self._waits - 1, 30), WAIT_S_MAX)
