"""The logs other than ``main`` that this process serves, each of them only while a client uses it.

Following a log costs CPU for each of its messages, whoever reads them. So a log is opened by its first lease, and
closed `IDLE_S` after its last. When the routes lose a log, or give its name to a new one, all its leases end with
`UnknownLog`.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable
from typing import Generic, Self, TypeVar

import trio

from lanyinglog.errors import LanyingError, NoLeader, UnknownLog
from lanyinglog.format.routes import LogRoute, Routes
from lanyinglog.log.interfaces import ReadableLog

IDLE_S = 30.0
"""Longer than the pause between two long polls, or before a browser reconnects."""
OPEN_S_MAX = 2.0
"""A log that has not answered this long after it was first needed counts as down, and nobody waits for it."""
_log = logging.getLogger(__name__)

C = TypeVar("C")
OnEnd = Callable[[LanyingError], None]


def removed(name: str) -> UnknownLog:
    return UnknownLog(f"the log {name} was removed")


class _OpenLog(Generic[C]):
    def __init__(self, route: LogRoute) -> None:
        self.route = route
        self.context: C | None = None
        self.error: LanyingError | None = None
        self.is_decided = trio.Event()  # when it has one of the two
        self.open_by = trio.current_time() + OPEN_S_MAX
        self.leases: dict[LogLease[C], OnEnd] = {}
        self.scope = trio.CancelScope()

    def end(self, error: LanyingError) -> None:
        self.error = error
        self.is_decided.set()
        self.scope.cancel()
        for on_end in list(self.leases.values()):
            on_end(error)
        self.leases.clear()


class LogLease(Generic[C]):
    """Keeps one log open until it is released, or until the end of its ``with`` block."""

    def __init__(self, log: _OpenLog[C], on_end: OnEnd) -> None:
        self._log = log
        log.leases[self] = on_end
        log.scope.deadline = math.inf

    @property
    def route(self) -> LogRoute:
        return self._log.route

    async def opened(self) -> C:
        """Waits until the log is open, and returns its context. Raises `NoLeader` while the log is down, and
        `UnknownLog` once it is removed.
        """
        log = self._log
        if not log.is_decided.is_set():
            with trio.move_on_at(log.open_by):
                await log.is_decided.wait()
        if log.error is not None:
            raise type(log.error)(log.error.message)  # a shared exception would collect everybody's traceback
        if log.context is None:
            raise NoLeader(f"no node of the log {log.route.name} can be reached, or it has no leader")
        return log.context

    def release(self) -> None:
        if self._log.leases.pop(self, None) is not None and not self._log.leases:
            self._log.scope.deadline = trio.current_time() + IDLE_S

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class LogLeases(Generic[C]):
    """Leases the logs in the routes of ``main``. It serves none unless `run` is running.

    The callbacks in ``on_routes`` run after each change of the routes.
    """

    def __init__(self, main: ReadableLog) -> None:
        self._main = main
        self.on_routes: dict[Callable[[], None], None] = {}
        self._open: dict[str, _OpenLog[C]] = {}
        self._start: Callable[[_OpenLog[C]], None] | None = None

    @property
    def routes(self) -> Routes:
        return self._main.routes

    @property
    def contexts(self) -> list[C]:
        """The contexts of the logs that are open now."""
        return [log.context for log in self._open.values() if log.context is not None]

    def lease(self, name: str, on_end: OnEnd = lambda _: None) -> LogLease[C]:
        """Returns a lease that keeps the log ``name`` open, and begins to open it if necessary. Raises `UnknownLog`.
        ``on_end`` is called if the log is removed.
        """
        route = self.routes.get(name)
        if route is None or self._start is None:
            served = self.routes.names if self._start is not None else (self._main.name,)
            raise UnknownLog(f"this port does not serve the log {name!r:.99}; it serves {', '.join(served)}")
        self._end_if_removed(name)
        if name not in self._open or self._open[name].scope.cancel_called:
            self._open[name] = _OpenLog(route)
            self._start(self._open[name])
        return LogLease(self._open[name], on_end)

    async def run(
        self, serve: Callable[..., Awaitable[None]], *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Runs the leased logs, and ends those that leave the routes, until cancelled. ``serve(route, task_status=)``
        runs one log until cancelled, and passes its context to ``started``.
        """
        async with trio.open_nursery() as nursery:
            self._start = lambda log: nursery.start_soon(self._keep_open, log, serve)
            try:
                task_status.started()
                routes = self.routes
                while True:
                    routes = await self._main.wait_routes(routes)
                    for name in list(self._open):
                        self._end_if_removed(name)
                    for changed in list(self.on_routes):
                        changed()
            finally:
                self._start = None

    def _end_if_removed(self, name: str) -> None:
        log, route = self._open.get(name), self.routes.get(name)
        if log is not None and (route is None or route.id != log.route.id):
            self._open.pop(name).end(removed(name))

    async def _keep_open(self, log: _OpenLog[C], serve: Callable[..., Awaitable[None]]) -> None:
        try:
            with log.scope:
                async with trio.open_nursery() as nursery:
                    log.context = await nursery.start(serve, log.route)
                    log.is_decided.set()
        except Exception:  # a bug in following one log must not stop main
            _log.exception("serving another log failed")
            log.end(NoLeader(f"internal error while serving the log {log.route.name}; see the node's log"))
        finally:
            if self._open.get(log.route.name) is log:
                del self._open[log.route.name]
