"""Open-loop load from callers who time out and retry."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import md5
from itertools import count
from struct import Struct

from benchmarks.harness.turns import Log
from benchmarks.overload.cluster import TOPIC, Cluster
from benchmarks.overload.sockets import Connection
from benchmarks.processes import BenchmarkError, raise_file_limit
from benchmarks.systems.lanyinglog_raw import WINDOW
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.replies import Acked, Welcome
from lanyinglog.wire.requests import Hello, Publish, encode_publish

OVERLOAD, AFTERWARDS = 3.0, 0.5
"""New calls, as multiples of the capacity."""
ATTEMPTS, TIMEOUT_S, RETRY_S = 3, 1.0, 1.0
BACK_SHARE, INTERVAL_S = 0.95, 0.5
FEW_CALLERS = 32
HTTP_CONNECTIONS_MAX = 5_000
"""With many more, the callers themselves need so long to connect that all their attempts time out."""
PAYLOAD = b"x" * 100
IN_TIME = "in time"
_LENGTH, _RETRY_AFTER = re.compile(rb"content-length: (\d+)"), re.compile(rb"retry-after: (\d+)")
_FRAME_HEAD = Struct("<IB3xI")


@dataclass(slots=True)
class Attempt:
    call: int
    number: int
    deadline: float
    has_ended: bool = False
    own_connection: Connection | None = None


class Callers(ABC):
    """Calls are numbered from 0, and their number is their idempotency key."""

    many: int
    """The callers of the larger closed loop."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.loop, self.token = cluster, cluster.loop, cluster.token("backend")
        self.outcomes = Counter[str]()
        self.at_first_attempt = bytearray()
        """For each call, whether it succeeded without a retry."""
        self.unfinished = 0
        self._sent = deque[Attempt]()

    @abstractmethod
    def room(self) -> int:
        """How many attempts can be sent now."""

    @abstractmethod
    def send(self, attempt: Attempt) -> None: ...

    def begin(self, calls: int) -> None:
        first = len(self.at_first_attempt)
        self.at_first_attempt += bytes(calls)
        self.unfinished += calls
        self._attempt(range(first, first + calls), 1)

    def _attempt(self, calls: range, number: int) -> None:
        room = self.room()
        for call in calls[:room]:
            self._sent.append(attempt := Attempt(call, number, self.loop.now + TIMEOUT_S))
            self.send(attempt)
        if calls[room:]:
            self._fail(calls[room:], number, "not sent", RETRY_S)

    def _fail(self, calls: range, number: int, outcome: str, pause_s: float) -> None:
        self.outcomes[outcome] += len(calls)
        if number < ATTEMPTS:
            self.loop.after(pause_s, partial(self._attempt, calls, number + 1))
        else:
            self.unfinished -= len(calls)

    def end(self, attempt: Attempt, outcome: str, pause_s: float = RETRY_S) -> None:
        if attempt.has_ended:
            return
        attempt.has_ended, attempt.own_connection = True, None
        if self.loop.now >= attempt.deadline:
            outcome, pause_s = "timed out", 0.0
        if outcome == IN_TIME:
            self.outcomes[outcome] += 1
            self.unfinished -= 1
            self.at_first_attempt[attempt.call] = attempt.number == 1
        else:
            self._fail(range(attempt.call, attempt.call + 1), attempt.number, outcome, pause_s)

    def step(self) -> None:
        self.loop.step()
        while self._sent and self._sent[0].deadline <= self.loop.now:
            if (attempt := self._sent.popleft()).own_connection is not None:
                attempt.own_connection.close()
            self.end(attempt, "timed out")

    def closed_loop(self, callers: int, seconds: float) -> float:
        """Returns the goodput."""
        self.step()
        began, before = self.loop.now, self.outcomes[IN_TIME]
        while self.loop.now < began + seconds:
            self.begin(max(0, callers - self.unfinished))
            self.step()
        return (self.outcomes[IN_TIME] - before) / (self.loop.now - began)

    def open_loop(self, rate: float, seconds: float) -> range:
        """Returns the calls that it has begun."""
        began, first = self.loop.now, len(self.at_first_attempt)
        while self.loop.now < began + seconds:
            self.step()
            self.begin(first + int(rate * min(seconds, self.loop.now - began)) - len(self.at_first_attempt))
        return range(first, len(self.at_first_attempt))

    def finish(self) -> None:
        while self.unfinished:
            self.step()


class HttpCallers(Callers):
    many = 128

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.idle: dict[_HttpConnection, None] = {}
        self._connections_max = min(HTTP_CONNECTIONS_MAX, raise_file_limit() - 100)
        self._request = (
            f"POST /v1/topics/{TOPIC} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {self.token}\r\n"
            f"Idempotency-Key: call-%d\r\nContent-Length: {len(PAYLOAD)}\r\n\r\n"
        ).encode() + PAYLOAD

    def room(self) -> int:
        return self._connections_max - len(self.loop.connections) + len(self.idle)

    def send(self, attempt: Attempt) -> None:
        connection = self.idle.popitem()[0] if self.idle else _HttpConnection(self)
        connection.attempt, attempt.own_connection = attempt, connection
        connection.send(self._request % attempt.call)


class _HttpConnection(Connection):
    attempt: Attempt

    def __init__(self, callers: HttpCallers) -> None:
        super().__init__(callers.loop, callers.cluster.ports.web)
        self._callers = callers

    def receive(self, data: bytes) -> bytes:
        head, is_whole, body = data.lower().partition(b"\r\n\r\n")
        if not is_whole or ((length := _LENGTH.search(head)) and len(body) < int(length[1])):
            return data
        status, pause = int(head[9:12]), _RETRY_AFTER.search(head)
        outcome = IN_TIME if status == 200 else f"got {status}"
        self._callers.end(self.attempt, outcome, int(pause[1]) if pause else RETRY_S)
        if b"connection: close" in head:
            raise ConnectionResetError
        self._callers.idle[self] = None
        return b""

    def lost(self) -> None:
        self._callers.idle.pop(self, None)
        self._callers.end(self.attempt, "disconnected")


class NativeCallers(Callers):
    def __init__(self, cluster: Cluster, connections: int) -> None:
        super().__init__(cluster)
        self.many = connections * WINDOW
        self.places = deque[_NativeConnection]()
        """Each connection, once for each batch that its window has room for."""
        self._runs, self._requests = [encode_in_parts(TOPIC, [PAYLOAD])], count(1)
        for _ in range(connections):
            _NativeConnection(self)
        self.loop.wait_for(lambda: connections - len(self.places) // WINDOW, "their welcome")

    def room(self) -> int:
        return len(self.places)

    def send(self, attempt: Attempt) -> None:
        connection, request = self.places.popleft(), next(self._requests)
        connection.attempts[request] = attempt
        producer = md5(b"%d" % attempt.call, usedforsecurity=False).digest()  # scattered, like that of `publish_once`
        connection.send(encode_publish(request, Publish(encode_batch(producer, 1, self._runs))))


class _NativeConnection(Connection):
    def __init__(self, callers: NativeCallers) -> None:
        super().__init__(callers.loop, callers.cluster.ports.client, callers.cluster.tls)
        self._callers = callers
        self.attempts: dict[int, Attempt] = {}
        self.send(to_frame(Hello(client="benchmark", token=callers.token), 0))

    def receive(self, data: bytes) -> bytes:
        while len(data) >= _FRAME_HEAD.size:
            length, kind, request = _FRAME_HEAD.unpack_from(data)
            if len(data) < 4 + length:
                break
            data = data[4 + length :]
            if kind == Welcome.KIND:
                self._callers.places += [self] * WINDOW
            elif request:
                self._callers.places.append(self)
                self._callers.end(self.attempts.pop(request), IN_TIME if kind == Acked.KIND else "refused")
        return data

    def lost(self) -> None:
        self._callers.places = deque(one for one in self._callers.places if one is not self)
        for attempt in self.attempts.values():
            self._callers.end(attempt, "disconnected")
        self.loop.after(RETRY_S, partial(_NativeConnection, self._callers))


def back_after_s(succeeded: Sequence[int], seconds: float) -> float | None:
    """``succeeded`` has 0 or 1 for each call of a steady load of ``seconds``. None if its last interval is bad."""
    intervals, last_bad = max(1, round(seconds / INTERVAL_S)), 0
    for number in range(1, intervals + 1):
        calls = succeeded[len(succeeded) * (number - 1) // intervals : len(succeeded) * number // intervals]
        if sum(calls) < BACK_SHARE * len(calls):
            last_bad = number
    return None if last_bad == intervals else last_bad * seconds / intervals


def _described(outcomes: Counter[str]) -> str:
    return ", ".join(f"{number:,} {outcome}" for outcome, number in outcomes.most_common())


def measure(callers: Callers, seconds: float, log: Log) -> None:
    with callers.cluster.phase("closed loops", log):
        callers.closed_loop(FEW_CALLERS, seconds / 10)  # warms up
        capacity = max(callers.closed_loop(number, seconds / 4) for number in (FEW_CALLERS, callers.many))
        callers.finish()
    if not capacity:
        raise BenchmarkError(f"no capacity was measured: {_described(callers.outcomes)}")
    with callers.cluster.phase("open loop", log):  # one phase, because asking for the term would pause the load
        callers.step()
        callers.outcomes.clear()
        began = callers.loop.now
        callers.open_loop(OVERLOAD * capacity, seconds)
        during, goodput = callers.outcomes.copy(), callers.outcomes[IN_TIME] / (callers.loop.now - began)
        later = callers.open_loop(AFTERWARDS * capacity, seconds)
        callers.finish()
    back_s = back_after_s(callers.at_first_attempt[later.start :], seconds)
    log(f"  attempts during the overload: {_described(during)}")
    log(f"  attempts after it: {_described(callers.outcomes - during)}")
    back = f"not back within {seconds:g} s" if back_s is None else f"back at {BACK_SHARE:.0%} after {back_s:g} s"
    log(f"  capacity {capacity:,.0f}/s; at {OVERLOAD:g} times that, goodput is {goodput / capacity:.0%} of it; {back}")
