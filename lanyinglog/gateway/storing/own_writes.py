"""Read-your-writes at the web port: a read includes every write that this process has acknowledged.

The response to a write waits a moment for this process to have the messages. If that is not enough, the write is
acknowledged all the same, because it is stored. Later reads then wait instead, and are refused if that takes too long.

Reads also include the jobs and replies that this process has passed on from other nodes. Only reads wait for those.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from lanyinglog.errors import LanyingError, NoLeader, UnknownLog
from lanyinglog.format.routes import MAIN
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.session.tables import CATCH_UP_S_MAX

VISIBLE_S_MAX = 0.1
"""How long the response to a write waits."""


class OwnWrites:
    """Tracks the writes and messages that this process has acknowledged or passed on, so that its later reads include
    them.

    ``newest_seq(log)`` asks the leader of a log for its newest seq.
    """

    def __init__(self, main: ReadableLog, newest_seq: Callable[[str], Awaitable[int]]) -> None:
        self._main = main
        self._newest_seq = newest_seq
        self._written: dict[str, int] = {}
        """By log, the newest acknowledged seq that this process may lack."""
        self._new_logs: set[str] = set()
        """The logs that were written to before this process had heard of them."""
        self._given: dict[str, int] = {}
        """By log, the newest seq of a job or a reply that this process has passed on, and may lack."""
        self._foreign_jobs = 0
        """How often this process has given jobs of other logs than ``main``."""
        self._foreign_jobs_covered = 0
        """The value of `_foreign_jobs` when the leader of ``main`` was last asked."""

    def gave(self, log: str, seq: int) -> None:
        """Records that later reads must include message ``seq`` of ``log``. Call it before a response with a message
        that was not read at this process.
        """
        if log != MAIN or self._main.last_seq < seq:
            self._given[log] = max(seq, self._given.get(log, 0))

    def gave_jobs(self, log: str, last_seq: int) -> None:
        self.gave(log, last_seq)
        if log != MAIN:
            self._foreign_jobs += 1

    async def wrote(self, log: str, last_seq: int) -> None:
        """Waits a moment for this process to have a write, and otherwise records that later reads must wait for it.

        Call it before the write is acknowledged. Other logs than ``main`` may not be followed here at all.
        """
        if log == MAIN:
            if self._main.last_seq < last_seq:
                with trio.move_on_after(VISIBLE_S_MAX):
                    await self._main.wait_beyond(last_seq - 1)
        elif log not in self._main.routes.names:
            with trio.move_on_after(VISIBLE_S_MAX):
                await self._wait_known(log)
        if log != MAIN or self._main.last_seq < last_seq:
            self._written[log] = max(last_seq, self._written.get(log, 0))
        if log not in self._main.routes.names:
            self._new_logs.add(log)

    async def wait(self, reader: ReadableLog) -> None:
        """Waits until ``reader`` has the writes that this process has acknowledged. Raises `NoLeader` if it stays
        behind.
        """
        for log in list(self._new_logs):  # or the read would look for its topics in ``main``
            await self._catch_up(log, self._written.get(log, 0), self._wait_known(log))
            self._new_logs.discard(log)
        await self._reach(reader, self._written)

    async def wait_to_read(self, reader: ReadableLog) -> None:
        """Waits until ``reader`` has the acknowledged writes, and also the jobs and replies that this process has
        passed on. Call it before a read.
        """
        await self.wait(reader)
        jobs = self._foreign_jobs
        if reader.name == MAIN and self._foreign_jobs_covered < jobs:
            # The seq of such a job says nothing about ``main``. Its workers must go on while that has no leader.
            with suppress(LanyingError):
                self.gave(MAIN, await self._newest_seq(MAIN))
            self._foreign_jobs_covered = max(jobs, self._foreign_jobs_covered)
        await self._reach(reader, self._given)

    async def _reach(self, reader: ReadableLog, seqs: dict[str, int]) -> None:
        seq = seqs.get(reader.name)
        if seq is not None:
            await self._catch_up(reader.name, seq, reader.wait_beyond(seq - 1))
            if seqs.get(reader.name) == seq:
                del seqs[reader.name]

    async def _wait_known(self, log: str) -> None:
        while log not in self._main.routes.names:
            await self._main.wait_routes(self._main.routes)

    async def _catch_up(self, log: str, seq: int, waiting: Awaitable[None]) -> None:
        with trio.move_on_after(CATCH_UP_S_MAX):
            return await waiting
        try:
            if await self._newest_seq(log) < seq:
                return None  # the log was restored, or created again, so the write will never come
        except UnknownLog:
            return None
        except LanyingError:
            pass  # the refusal below is the answer
        raise NoLeader(f"this node has given or acknowledged seq {seq} of the log {log}, but lacks it: try another")
