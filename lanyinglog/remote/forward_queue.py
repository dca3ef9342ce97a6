"""The requests that wait for the leader, in order, and the outcome of each. No I/O.

A request is sent at most once. Retrying is left to its client, which alone knows whether that is safe.

| outcome | when |
|---|---|
| the leader's reply or error | it has answered |
| `OutcomeUnknown` | the connection ended after the request was sent (P7) |
| `NotLeader` (definite) | it was not sent within `UNCONNECTED_S_MAX`, for lack of a connection |
| `Busy` (definite) | it was not sent within `WAIT_S_MAX`, because the leader is slow |

No error names a node in its hint, because that would lead the client away from this process.

Bounds (P8): ``unanswered_max`` requests are sent and unanswered. The others take at most twice ``queued_bytes_max`` and
twice ``queued_max``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from lanyinglog.errors import Busy, LanyingError, NotLeader, OutcomeUnknown
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import Error

UNCONNECTED_S_MAX = 2.0
"""Long enough for most elections. After that, another edge may be the better choice."""
WAIT_S_MAX = 10.0
"""As long as a batch may wait in a leader's own queue."""
TAKEN_BYTES_MAX = 64 << 10
"""Requests are sent in one write up to this size."""

OnOutcome = Callable[[WireMessage | LanyingError], None]
"""Gets the outcome of a request, exactly once. It must not raise."""


class _Queued(NamedTuple):
    message: WireMessage
    size: int
    since: float
    on_outcome: OnOutcome


def without_hint(error: Error) -> Error:
    """Returns a node's ``error`` without the leader's address, which a client of this process must not see."""
    return Error(error.code, error.outcome, error.message) if error.code == NotLeader.code else error


class ForwardQueue:
    """The requests for the leader that are queued or unanswered. ``now`` is seconds on the caller's monotonic clock."""

    def __init__(self, *, unanswered_max: int, queued_max: int, queued_bytes_max: int) -> None:
        self._unanswered_max = unanswered_max
        self._queued_max = queued_max
        self._queued_bytes_max = queued_bytes_max
        self._queued: deque[_Queued] = deque()
        self._queued_bytes = 0
        self._unanswered: dict[int, OnOutcome] = {}  # by request id

    def __len__(self) -> int:
        """The number of requests without an outcome."""
        return len(self._queued) + len(self._unanswered)

    @property
    def has_capacity(self) -> bool:
        """Whether clients may go on adding requests."""
        return self._queued_bytes <= self._queued_bytes_max and len(self._queued) <= self._queued_max

    @property
    def awaits_reply(self) -> bool:
        return bool(self._unanswered)

    def add(self, message: WireMessage, size: int, now: float, on_outcome: OnOutcome) -> None:
        """Queues ``message``, which has about ``size`` bytes. Raises `Busy` if the queue is full."""
        if self._queued_bytes > 2 * self._queued_bytes_max or len(self._queued) >= 2 * self._queued_max:
            raise Busy(f"{len(self._queued)} requests with {self._queued_bytes} bytes are waiting for the leader")
        self._queued.append(_Queued(message, size, now, on_outcome))
        self._queued_bytes += size

    def take(self, new_request: Callable[[], int]) -> list[tuple[WireMessage, int]]:
        """The next messages to send, each with its request id. From now on they count as sent."""
        taken: list[tuple[WireMessage, int]] = []
        size = 0
        while self._queued and size < TAKEN_BYTES_MAX and len(self._unanswered) < self._unanswered_max:
            queued, request = self._queued.popleft(), new_request()
            self._unanswered[request] = queued.on_outcome
            taken.append((queued.message, request))
            size += queued.size
        self._queued_bytes -= size
        return taken

    def replied(self, request: int, reply: WireMessage) -> None:
        if (on_outcome := self._unanswered.pop(request, None)) is not None:  # otherwise it answers a ping
            on_outcome(without_hint(reply).exception() if isinstance(reply, Error) else reply)

    def connection_lost(self) -> None:
        unanswered, self._unanswered = self._unanswered, {}
        for on_outcome in unanswered.values():
            on_outcome(OutcomeUnknown("the request was forwarded, and the leader was lost before it answered"))

    def expire(self, now: float, *, is_connected: bool) -> None:
        """Fails the requests that have waited too long to be sent."""
        if is_connected:
            self._fail_queued(now - WAIT_S_MAX, Busy, "it timed out while it waited to be forwarded to the leader")
        else:
            self._fail_queued(now - UNCONNECTED_S_MAX, NotLeader, "the leader can't be reached from here")

    def refuse_queued(self, now: float, why: str) -> None:
        """Fails all requests that are not sent yet, with `NotLeader`."""
        self._fail_queued(now, NotLeader, why)

    def _fail_queued(self, until: float, kind: type[LanyingError], why: str) -> None:
        while self._queued and self._queued[0].since <= until:
            queued = self._queued.popleft()
            self._queued_bytes -= queued.size
            queued.on_outcome(kind(why))
