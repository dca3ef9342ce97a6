"""Direct access to the running event loop's primitives, for the per-message path.

`anyio` detects the running loop on every call, which costs more than reading a clock or creating an event. These
functions detect it once.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol

import anyio.lowlevel

from lanyinglog.client import real_time
from lanyinglog.client.threads.native import native_lock
from lanyinglog.errors import NotSent

FOREIGN = "a client belongs to the event loop in which it was opened: create another, or use lanyinglog.sync"


class NativeEvent(Protocol):
    """A one-shot event of asyncio or trio."""

    def set(self) -> object: ...

    def is_set(self) -> bool: ...

    def wait(self) -> Awaitable[object]: ...


def is_asyncio() -> bool:
    return isinstance(anyio.lowlevel.current_token().native_token, asyncio.AbstractEventLoop)


class LoopOwner:
    """Remembers the event loop and the process that created it, to detect use from another."""

    process = object()
    """A token that is replaced in a forked child."""

    def __init__(self) -> None:
        notice_fork()
        self._find: Callable[[], object] = asyncio.get_running_loop
        if not is_asyncio():
            from lanyinglog.net import sockets

            self._find = sockets.running_loop
        self._loop, self._process = self._find(), LoopOwner.process

    def check(self) -> None:
        """Raises `NotSent` if called from another event loop or process."""
        try:
            is_here = self._find() is self._loop and self._process is LoopOwner.process
        except RuntimeError:  # no loop runs here
            is_here = False
        if not is_here:
            raise NotSent(FOREIGN)


_pid = os.getpid()
_fork_hooks: list[Callable[[], None]] = []
_fork_locks: dict[int, AbstractContextManager[object]] = {}  # by process, because an inherited one may be held


def after_fork(function: Callable[[], None]) -> None:
    """Calls ``function`` in each forked child, at the latest in `notice_fork`."""
    _fork_hooks.append(function)


def notice_fork() -> None:
    """Runs the `after_fork` hooks if this process is a forked child that has not run them yet.

    Call it before any use of what they reset. A fork in C, as in uWSGI, runs none of Python's hooks.
    """
    if (pid := os.getpid()) != _pid:
        with _fork_locks.setdefault(pid, native_lock()):
            if pid != _pid:
                _run_fork_hooks()


def _run_fork_hooks() -> None:
    global _pid
    for hook in _fork_hooks:
        hook()
    _pid = os.getpid()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_run_fork_hooks)


def _note_fork() -> None:
    LoopOwner.process = object()


after_fork(_note_fork)


def run_in_real_time(function: Callable[[], Awaitable[None]], backend: str) -> None:
    """Runs ``function`` in a new event loop, whose timeouts fire even if a test has frozen the time."""
    if backend == "trio":
        from lanyinglog.net import sockets

        sockets.run_with_clock(function, real_time.monotonic)
        return

    async def with_real_clock() -> None:
        loop = asyncio.get_running_loop()
        if isinstance(loop, asyncio.BaseEventLoop):  # uvloop reads its clock in C
            vars(loop)["time"] = real_time.monotonic
        await function()

    anyio.run(with_real_clock)


def clock() -> Callable[[], float]:
    if is_asyncio():
        return asyncio.get_running_loop().time
    from lanyinglog.net import sockets  # it needs trio, which programs under asyncio need not load

    return sockets.clock()


def call_soon() -> Callable[..., object]:
    """Returns the loop's native "call soon" function, which is safe in any thread and in signal handlers."""
    native: Any = anyio.lowlevel.current_token().native_token
    soon: Callable[..., object] = getattr(native, "run_sync_soon", None) or native.call_soon_threadsafe
    return soon


def defer_interrupts(*functions: Callable[..., object]) -> None:
    """Protects ``functions`` from `KeyboardInterrupt` until they return or suspend.

    Under trio, Ctrl-C can otherwise interrupt a task between any two calls. asyncio needs no such protection.
    """
    if not is_asyncio():
        from lanyinglog.net import sockets

        for function in functions:
            sockets.defer_interrupts(function)


def cancellation_check() -> Callable[[], Awaitable[None]]:
    """The loop's own `anyio.lowlevel.checkpoint_if_cancelled`."""
    if is_asyncio():
        return anyio.lowlevel.current_token().backend_class.checkpoint_if_cancelled
    from lanyinglog.net import sockets

    return sockets.checkpoint_if_cancelled


def events() -> Callable[[], NativeEvent]:
    if is_asyncio():
        return asyncio.Event
    from lanyinglog.net import sockets

    return sockets.Event


class Alarm:
    """Lets one task sleep until a time, or until another rings. A ring before the sleep ends it at once."""

    def __init__(self) -> None:
        self._new_event = events()
        self._rung = self._new_event()
        self._asyncio_loop = asyncio.get_running_loop() if is_asyncio() else None

    def ring(self) -> None:
        self._rung.set()

    async def wait(self, until: float) -> None:
        if until == math.inf:
            await self._rung.wait()
        elif self._asyncio_loop is None:
            with anyio.CancelScope(deadline=until):
                await self._rung.wait()
        else:  # under asyncio, a cancel scope that expires costs several times as much as a timer
            timer = self._asyncio_loop.call_at(until, self._rung.set)
            try:
                await self._rung.wait()
            finally:
                timer.cancel()
        self._rung = self._new_event()
