"""One cell of the matrix: one client in one role, on a network of its own.

A *step* is one piece of a role's work. For a role that makes calls, it is a call. For a role that follows a stream, the
backend adds items until one arrives. So a scenario is written once for all roles.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from acceptance.assertions import Violated, require, require_time
from acceptance.contract.backend import Backend
from acceptance.contract.driver import Driver, Line
from acceptance.contract.network import Network
from acceptance.scale import Scale

CALLERS = ("publisher", "table", "device")
STREAMS = ("subscriber", "worker", "watch", "presence", "inbox")
ROLES = (*CALLERS, *STREAMS)
WAIT_S_MAX = 45
"""It only guards against a hang. Web clients back off for up to 30 s."""
FEED_S = 1.0
POLL_S = 0.3
NOTIFICATION = "0" * 15 + "1"
_numbers = itertools.count(1)


class Failed(Violated):
    """The client has reported an error, with a code that names its cause."""


class Cell:
    def __init__(
        self, backend: Backend, driver: Driver, network: Network, role: str, proxy: str | None, scale: Scale
    ) -> None:
        self.backend, self.driver, self.network = backend, driver, network
        self.role, self.proxy, self.scale = role, proxy, scale
        self.user = f"c{next(_numbers)}"
        self.name = f"cell.{self.user}"
        """That of its topic, its table and its group."""
        self.padding = ""
        """Follows the text of each message and row, after a space."""
        self.message_key: str | None = None
        """That of each message that `add` publishes."""
        self.wait_s_max = WAIT_S_MAX
        self.timeout_s, self.ack_timeout_s = 30, 5
        self.added: list[str] = []
        self.received: list[str] = []
        self.published: list[str] = []
        self.failed_writes: set[str] = set()
        """Such a write may be stored, but not twice."""
        self.updates = self.tokens_fetched = 0
        self.end: Line | None = None
        self.meet: Callable[[Callable[[], Awaitable[None]]], Awaitable[None]]
        """Waits for the other cells of the scenario. Its argument is then called once for all."""
        # The numbers are padded, because a watch gets the rows of its snapshot in the order of their keys.
        self._texts = (f"{self.user}x{number:04}" for number in itertools.count(1))
        self._acknowledged_before: dict[str, set[str]] = {}
        self._token_file = backend.directory / f"{self.user}.token"
        self._visitors: list[asyncio.StreamWriter] = []
        self._changed = asyncio.Event()
        driver.listeners[self.user] = self._on_event

    def _on_event(self, line: Line) -> None:
        if line["event"] == "item":
            self.received.append(line["text"])
        elif line["event"] == "token":
            self.tokens_fetched += 1
        else:
            self.end = line
        self._changed.set()

    def issue_token(self, life_s: int = 3_600, *, user: str | None = None) -> None:
        is_read_only = not self.has("publisher")  # the token may go into a URL
        self.set_token(self.backend.token(user or self.user, life_s, is_read_only=is_read_only))

    def set_token(self, token: str) -> None:
        (draft := self._token_file.with_suffix(".draft")).write_text(token)
        draft.replace(self._token_file)

    def send(self, op: str, **arguments: object) -> asyncio.Future[Line]:
        return self.driver.send(self.user, op, **arguments)

    async def _answer(self, reply: Awaitable[Line]) -> Line:
        try:
            return await asyncio.wait_for(reply, self.wait_s_max)
        except TimeoutError:
            raise Violated(f"a call has not ended in {self.wait_s_max} s") from None

    async def result(self, reply: Awaitable[Line]) -> Any:
        """Returns the call's result, if it has one. Raises `Failed` if the call has failed."""
        _raise_error(answer := await self._answer(reply))
        return answer.get("result")

    async def do(self, op: str, **arguments: object) -> Any:
        return await self.result(self.send(op, **arguments))

    async def error_of(self, op: str, **arguments: object) -> Line:
        """Makes a call that must fail, and returns its error. That may have no code, like a `TypeError`."""
        answer = await self._answer(self.send(op, **arguments))
        require("error" in answer, f"{op} has succeeded with {arguments}")
        return answer["error"]

    async def connect(self) -> None:
        scheme = "" if self.driver.uses_tcp else "http://"
        if not self._token_file.exists():
            self.issue_token()
        servers = [f"{scheme}127.0.0.1:{relay.port}" for relay in self.network.links]
        await self.do("connect", servers=servers, token_file=str(self._token_file), timeout_s=self.timeout_s)

    async def follow(self) -> None:
        self.end = None
        await self.do("follow", role=self.role, name=self.name, ack_timeout_s=self.ack_timeout_s)

    async def work(self, **options: object) -> None:
        """Starts a worker whose handler waits in each job for the request ``finish`` or ``fail``."""
        self.end = None
        await self.do("work", name=self.name, **options)

    async def begin(self) -> None:
        """Connects, and returns when the role is at work."""
        await self.connect()
        if self.role in STREAMS:
            await self.follow()
        elif self.role == "device":
            await self.do("register", token=self.user)
        await self.step()
        await self.step()
        await self.verify()

    def has(self, role: str) -> bool:
        return role not in self.driver.lacks

    async def call(self, role: str) -> None:
        self.failed_writes.add(text := next(self._texts))
        if role == "publisher":
            self._acknowledged_before[text] = set(self.published)
            await self.do("publish", topic=f"{self.name}.sent", text=f"{text} {self.padding}")
            self.published.append(text)
        elif role == "table":
            await self.do("update", table=f"{self.name}.counter")
            self.updates += 1
        else:
            await self.do("report", notification=NOTIFICATION)
        self.failed_writes.remove(text)

    async def add(self, prefix: str = "") -> str:
        """Has the backend add an item to the stream."""
        client, text = self.backend.client, prefix + next(self._texts)
        self.added.append(text)
        if self.role == "watch":
            await client.table(self.name).put(text, f"{text} {self.padding}")
        elif self.role == "inbox":
            await client.notify(self.user, text, wake_after=600)
        elif self.role == "presence":
            self._visitors.append(await self.backend.visit(self.name, text))
        else:
            await client.publish(self.name, f"{text} {self.padding}", key=self.message_key)
        return text

    async def step(self) -> float:
        """Returns how many seconds it took."""
        began, first = time.monotonic(), len(self.added)
        if self.role in CALLERS:
            await self.call(self.role)
            return time.monotonic() - began
        for _ in range(int(self.wait_s_max / FEED_S)):
            await self.add()
            if await self.happens(lambda: self.end or {*self.added[first:]} & {*self.received}, FEED_S):
                self.require_running()
                return time.monotonic() - began
        raise Violated(f"nothing has arrived in {self.wait_s_max} s")

    async def receive(self, text: str) -> None:
        await self.until(lambda: self.end or text in self.received, "an item has not arrived")
        self.require_running()

    def require_running(self) -> None:
        if self.end is not None:
            _raise_error(self.end)
            raise Violated("the stream has ended without an error")

    async def happens(self, condition: Callable[[], object], within_s: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()
        return bool(condition())

    async def until(self, condition: Callable[[], object], problem: str) -> None:
        require(await self.happens(condition, self.wait_s_max), f"{problem} in {self.wait_s_max} s")

    async def eventually(self, condition: Callable[[], Awaitable[bool]], problem: str) -> None:
        deadline = time.monotonic() + self.wait_s_max
        while not await condition():
            require(time.monotonic() < deadline, problem)
            await asyncio.sleep(POLL_S)

    async def verify(self) -> None:
        """Requires that each item has arrived once, and that each write of the client is stored once."""
        for text in self.added:
            await self.receive(text)
        if self.role == "worker":
            await self.require_results()
        elif self.role in STREAMS:
            order = list if self.role in ("subscriber", "watch") else sorted
            require(order(self.received) == order(self.added), f"it got {self.received} instead of {self.added}")
        await self.verify_so_far()

    async def verify_so_far(self) -> None:
        """The part of `verify` that needs no running client. Every scenario ends with it."""
        if self.role == "worker":
            await self._results()
        elif self.role == "subscriber":
            is_unbroken = " ".join(["", *self.received, ""]) in " ".join(["", *self.added, ""])
            require(is_unbroken, f"it got {self.received} of {self.added}")
        elif self.role == "watch":
            require(len(self.received) == len(set(self.received)), f"it got a row twice: {self.received}")
        if self.published:
            stored = await self.backend.stored(f"{self.name}.sent")
            expected = [*self.published, *self.failed_writes.intersection(stored)]
            require(sorted(stored) == sorted(expected), f"{stored} are stored instead of {self.published}")
            for text, earlier in self._acknowledged_before.items():
                is_in_order = text not in stored or earlier.issubset(stored[: stored.index(text)])
                require(is_in_order, f"{text} is stored before an earlier write: {stored}")
        if self.updates:
            row = await self.backend.client.table(f"{self.name}.counter").get("count", linearizable=True)
            surplus = int(row.text) - self.updates
            require(0 <= surplus <= len(self.failed_writes), f"{self.updates} updates have counted to {row.text}")

    async def _results(self) -> set[str]:
        results = await self.backend.stored(f"{self.name}.done")
        require(len(results) == len(set(results)), f"a job has two results: {results}")
        return set(results)

    async def require_results(self) -> None:
        async def are_stored() -> bool:
            return await self._results() == set(self.added)

        await self.eventually(are_stored, "a job has no result")

    async def require_stored(self, topic: str, expected: list[str]) -> None:
        stored = await self.backend.stored(topic)
        require(stored == expected, f"{topic} has {stored} instead of {expected}")

    def require_within(self, seconds: float, limit_s: float, what: str) -> None:
        require_time(
            seconds <= self.scale.time_limit(limit_s),
            f"{what} took {seconds:.1f} s instead of {limit_s:g}",
            last_s=seconds,
        )

    def close(self) -> None:
        self.send("close")
        self.network.close()
        for visitor in self._visitors:
            visitor.close()


def _raise_error(line: Line) -> None:
    if error := line.get("error"):
        raise (Failed if error.get("code") else Violated)(f"{error.get('code')}: {error['message']}")
