"""Read-your-writes at the web port: a read includes every write that this process has acknowledged.

The response to a write waits a moment for this process to have the messages. If that is not enough, the write is
acknowledged all the same, because it is stored. Later reads then wait instead, and are refused if that takes too long.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from lanyinglog.errors import LanyingError, NoLeader, UnknownLog
from lanyinglog.format.routes import MAIN
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.session.tables import CATCH_UP_S_MAX

VISIBLE_S_MAX = 0.1
"""How long the response to a write waits."""


class OwnWrites:
    """``newest_seq(log)`` asks the leader of a log."""

    def __init__(self, main: ReadableLog, newest_seq: Callable[[str], Awaitable[int]]) -> None:
        self._main, self._newest_seq = main, newest_seq
        self._unread: dict[str, int] = {}  # by log, the newest seq that this process may lack
        self._new_logs: set[str] = set()  # those of them that it had not heard of

    async def wrote(self, log: str, last_seq: int) -> None:
        """Call it before a write is acknowledged. Other logs than ``main`` may not be followed here at all."""
        if self._main.last_seq < last_seq if log == MAIN else log not in self._main.routes.names:
            with trio.move_on_after(VISIBLE_S_MAX):
                await (self._main.wait_beyond(last_seq - 1) if log == MAIN else self._wait_known(log))
        if log != MAIN or self._main.last_seq < last_seq:
            self._unread[log] = max(last_seq, self._unread.get(log, 0))
        if log not in self._main.routes.names:
            self._new_logs.add(log)

    async def wait(self, reader: ReadableLog) -> None:
        """Call it before a read. Raises `NoLeader` if ``reader`` stays behind."""
        for log in list(self._new_logs):  # or the read would look for its topics in ``main``
            await self._catch_up(log, self._wait_known(log))
            self._new_logs.discard(log)
        if (seq := self._unread.get(reader.name)) is not None:
            await self._catch_up(reader.name, reader.wait_beyond(seq - 1))
            if self._unread.get(reader.name) == seq:
                del self._unread[reader.name]

    async def _wait_known(self, log: str) -> None:
        while log not in (routes := self._main.routes).names:
            await self._main.wait_routes(routes)

    async def _catch_up(self, log: str, waiting: Awaitable[None]) -> None:
        seq = self._unread.get(log, 0)
        with trio.move_on_after(CATCH_UP_S_MAX):
            return await waiting
        try:
            if await self._newest_seq(log) < seq:
                return None  # the log was restored, or created again, so the write will never come
        except UnknownLog:
            return None
        except LanyingError:
            pass  # the refusal below is the answer
        raise NoLeader(f"this node has acknowledged seq {seq} of the log {log}, but can't read it yet: try another")
