"""A client's senders: one for each log that it knows. Each connects only when it has something to send."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from anyio.abc import TaskGroup

from lanyinglog.client.logs import Logs
from lanyinglog.client.producer.sender import Sender
from lanyinglog.errors import NotSent, Rewound
from lanyinglog.format.routes import MAIN, Routes


class Senders:
    def __init__(self, logs: Logs, on_rewind: Callable[[Rewound], None] | None) -> None:
        self._logs = logs
        self._on_rewind = on_rewind
        self._tasks: TaskGroup
        self._kept = {MAIN}  # the logs that a client is bound to
        self._is_stopped = self._is_watching = False
        self.main = Sender(logs.main, on_rewind=on_rewind)
        self.router = self.main.router

    def start(self, tasks: TaskGroup) -> None:
        self._tasks, self._logs.on_change = tasks, self._follow
        tasks.start_soon(self.main.run)

    def keep(self, log: str) -> Sender:
        """The sender for ``log``, which then stays whether or not the cluster has that log."""
        self._kept.add(log)
        return self._sender(log)

    def _sender(self, log: str) -> Sender:
        if log not in self.router.pipelines:
            self._tasks.start_soon(Sender(self._logs.servers(log), on_rewind=self._on_rewind, sibling=self.main).run)
        return self.router.pipelines[log]

    def _follow(self, routes: Routes) -> None:
        if self._is_stopped:
            return
        for log in routes.names:
            self._sender(log)
        self.router.follow(routes)
        if not self._is_watching:
            self._is_watching = True
            self._tasks.start_soon(self._watch_routes)
        for log in self.router.pipelines.keys() - {*routes.names, *self._kept}:
            self.router.pipelines.pop(log).stop(NotSent(f"the log {log} was removed"), f"the log {log} was removed")

    async def _watch_routes(self) -> None:
        """Keeps the routes current. No node sees a batch that the client refuses for spanning a log that is gone."""
        with suppress(NotSent):  # the client was closed before this task was cancelled
            while True:
                await self._logs.wait_change(self._logs.routes)

    def stop(self, failure: Exception, reason: str) -> None:
        """Stops the senders of all logs, which fails their outstanding messages. See `Sender.stop`."""
        self._is_stopped = True
        self.router.moving.clear()
        for sender in list(self.router.pipelines.values()):
            sender.stop(failure, reason)
