"""Virtual time for event loops that use real sockets and threads.

Trio's mock clock jumps as soon as its own loop is idle, even if the answer is being made in another thread. This clock
passes only while the test's loop, its worker threads and the loops that follow it all have nothing to do. So no timeout
ends because the machine is slow, and a timeout that a test waits for takes about a tenth of its length.

It suits tests whose peers are all in this process. `time.time` and `time.monotonic` stay real.
"""

from __future__ import annotations

import asyncio
import math
import selectors
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from typing import Any, TypeVar
from unittest import mock

import anyio
import anyio.to_thread
import pytest
import trio
import trio.testing
from anyio import run as _run_anyio  # a test may put `run` in its place

from lanyinglog.client.producer import accumulator

STEP_S_MAX = 0.02
SPEED_MAX = 10
"""Each step is preceded by a tenth of it in real time, in which the system can deliver what was sent."""
FREE_TURNS, TURN_S = 1_000, 0.00001
"""Work takes no time, up to so many turns of the loop in a row. Later turns do, so a timeout also ends endless work."""
HANG_S = 120
"""After so much real time, the clock no longer waits for threads, and a test that hangs runs into its timeouts."""
T = TypeVar("T")

in_real_time = pytest.mark.trio(run=trio.run)
"""Exempts a test from the fixture ``in_virtual_time``."""


class _Time:
    """The time of all loops. It is real, except inside `virtual`."""

    def __init__(self) -> None:
        self.followers: list[trio.lowlevel.TrioToken] = []
        self.thread_calls: set[object] = set()
        """The calls that worker threads have not finished."""
        self.rests = 0
        """How often time has passed because all were idle."""
        self._virtual_now: float | None = None
        self._offset_s = 0.0

    @property
    def is_virtual(self) -> bool:
        return self._virtual_now is not None

    def now(self) -> float:
        now = self._virtual_now
        return time.monotonic() + self._offset_s if now is None else now

    def jump(self, seconds: float) -> None:
        """Lets time pass at once, as it does for a program that blocks its loop."""
        assert self._virtual_now is not None
        self._virtual_now += seconds

    @contextmanager
    def virtual(self) -> Iterator[None]:
        assert not self.is_virtual, "only one loop can move the time"
        self._virtual_now = self.now()
        try:
            with (
                mock.patch.object(trio.to_thread, "run_sync", self._counted(trio.to_thread.run_sync)),
                mock.patch.object(anyio.to_thread, "run_sync", self._counted(anyio.to_thread.run_sync)),
                mock.patch.object(accumulator, "time", SimpleNamespace(monotonic=self.now)),  # for `linger`
            ):
                yield
        finally:
            self._offset_s = self.now() - time.monotonic()
            self._virtual_now = None
            for follower in self.followers:
                follower.run_sync_soon(lambda: None)  # to sleep in real time again

    def _counted(self, run_sync: Callable[..., Awaitable[T]]) -> Callable[..., Awaitable[T]]:
        async def counted(*arguments: Any, **options: Any) -> T:
            self.thread_calls.add(call := object())
            try:
                return await run_sync(*arguments, **options)
            finally:
                self.thread_calls.remove(call)

        return counted


TIME = _Time()


async def all_idle() -> None:
    """Returns after a moment in which no task and no thread had anything to do, and no socket had anything new.

    Use it in place of ``wait_all_tasks_blocked``. With a cushion, trio's never returns here. Under asyncio, anyio's
    polls, and may meet the same periodic task each time.
    """
    assert TIME.is_virtual
    rests = TIME.rests
    while TIME.rests == rests:  # noqa: ASYNC110
        await anyio.sleep(0.05)


class _Pace:
    """Tells the test's loop how long to really wait, and moves the time when those waits show that all are idle."""

    def __init__(self) -> None:
        self._hangs_at = time.monotonic() + HANG_S
        self._empty_waits = 0
        self._turns = 0
        self._step_s = 0.0

    def worked(self) -> None:
        self._empty_waits = 0
        self._turns += 1
        if self._turns > FREE_TURNS:
            TIME.jump(TURN_S)

    def real_wait_s(self, until_deadline_s: float) -> float:
        if until_deadline_s <= 0:
            return 0
        self._empty_waits += 1
        if self._empty_waits == 1:
            self._step_s = min(until_deadline_s, STEP_S_MAX)
            return self._step_s / SPEED_MAX
        if self._empty_waits == 2:
            if time.monotonic() < self._hangs_at:
                self._step_s = min(self._step_s, _others_rest_s())
            return 0  # one more look, for what the others sent before they came to rest
        self._empty_waits = 0
        if self._step_s > 0:
            TIME.jump(self._step_s)
            TIME.rests += 1
            self._turns = 0
        return 0


def _others_rest_s() -> float:
    """For how long no other thread has anything to do."""
    if TIME.thread_calls:
        return 0
    return min((_rest_s(follower) for follower in TIME.followers), default=math.inf)


def _rest_s(follower: trio.lowlevel.TrioToken) -> float:
    """Waits until that loop is idle, and returns the time until its next deadline."""
    answer: Future[float] = Future()

    async def report() -> None:
        await trio.testing.wait_all_tasks_blocked()
        until_deadline_s = trio.lowlevel.current_statistics().seconds_to_next_deadline
        answer.set_result(0 if TIME.thread_calls else max(0, until_deadline_s))

    follower.run_sync_soon(trio.lowlevel.spawn_system_task, report)
    with suppress(TimeoutError):
        return answer.result(timeout=0.1)
    return 0  # it is still busy


class _TrioClock(trio.abc.Clock, trio.abc.Instrument):
    """The clock of a test that runs under trio, inside `TIME.virtual`."""

    def start_clock(self) -> None:
        self._pace = _Pace()
        self._has_worked = False
        trio.lowlevel.add_instrument(self)

    def current_time(self) -> float:
        return TIME.now()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        if trio.lowlevel.in_trio_task():  # `InlinePoller` asks, which says nothing about the loop being idle
            return min(deadline - TIME.now(), STEP_S_MAX) / SPEED_MAX
        return self._pace.real_wait_s(deadline - TIME.now())

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if not self._has_worked:
            self._has_worked = True
            self._pace.worked()

    def after_io_wait(self, timeout: float) -> None:
        self._has_worked = False


class _Selector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self._pace = _Pace()

    def select(self, timeout: float | None = None) -> Any:
        events = super().select(self._pace.real_wait_s(math.inf if timeout is None else timeout))
        if events or timeout == 0:
            self._pace.worked()
        return events


class _AsyncioLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__(_Selector())

    def time(self) -> float:
        return TIME.now()

    def run_in_executor(self, *arguments: Any) -> Any:
        call = super().run_in_executor(*arguments)
        TIME.thread_calls.add(call)
        call.add_done_callback(TIME.thread_calls.discard)
        return call


def run(function: Callable[..., Awaitable[T]], *arguments: Any, backend: str = "asyncio") -> T:
    """Like `anyio.run`, in virtual time."""

    async def main() -> T:
        return await function(*arguments)

    if backend == "trio":  # anyio 4.12 would not pass the clock on
        return run_trio(main, clock=None)
    with TIME.virtual():
        return _run_anyio(main, backend=backend, backend_options={"loop_factory": _AsyncioLoop})


def run_trio(function: Callable[[], Awaitable[T]], *, clock: trio.abc.Clock | None, **options: Any) -> T:
    """Like `trio.run`, in virtual time unless there is another ``clock``."""
    if clock is not None:
        return trio.run(function, clock=clock, **options)
    with TIME.virtual():
        return trio.run(function, clock=_TrioClock(), **options)


class FollowingClock(trio.abc.Clock):
    """The clock of a trio loop in another thread. It is virtual while the test's is, and real otherwise."""

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return TIME.now()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        left_s = deadline - TIME.now()
        return math.inf if TIME.is_virtual and left_s > 0 else left_s

    @contextmanager
    def waited_for(self) -> Iterator[None]:
        """Inside, virtual time stands still while the calling loop has work."""
        token = trio.lowlevel.current_trio_token()
        TIME.followers.append(token)
        try:
            yield
        finally:
            TIME.followers.remove(token)
