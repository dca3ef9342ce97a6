"""Brings a process's keys up to the leader's before it refuses a client, whose key or right may be new.

A change that grants something has an audit message, so a process that has the newest seq has the change.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from lanyinglog.errors import LanyingError
from lanyinglog.log.interfaces import ServedLog

INTERVAL_S_MIN = 0.02
"""Between two requests to the leader, however many clients are refused."""
WAIT_S_MAX = 0.5
PAUSE_S = 1.0
"""After the leader has not answered, refusals wait for nothing for this long."""


class NewestKeys:
    """Brings this process's keys up to the leader's. ``main`` has the keys, and ``newest_seq`` asks its leader."""

    def __init__(self, main: ServedLog, newest_seq: Callable[[], Awaitable[int]]) -> None:
        self._main, self._newest_seq = main, newest_seq
        self._is_asking = False
        self._answered = trio.lowlevel.ParkingLot()
        self._requests_begun = self._requests_done = 0
        self._asked_at = self._failed_at = -math.inf

    @property
    def may_lag(self) -> bool:
        """Whether another process leads, which is worth asking."""
        reader = self._main.reader
        if reader.cut_off or reader.leader_client is None or trio.current_time() < self._failed_at + PAUSE_S:
            return False
        return self._main.proposer.lease() is None

    async def catch_up(self) -> bool:
        """Waits briefly until this process has the leader's keys, and returns whether they have changed meanwhile.
        Callers share a request that begins after their calls.
        """
        before = self._version()
        needed = self._requests_begun + 1
        while self._requests_done < needed and self.may_lag:
            if self._is_asking:
                await self._answered.park()
                continue
            self._is_asking = True
            try:
                await self._ask()
            finally:
                self._is_asking = False
                self._answered.unpark_all()
        return self._version() != before

    def _version(self) -> tuple[object, int]:
        access = self._main.reader.access  # a snapshot replaces it
        return access, access.changes

    async def _ask(self) -> None:
        await trio.sleep_until(self._asked_at + INTERVAL_S_MIN)
        self._asked_at = trio.current_time()
        self._requests_begun += 1
        # A cancelled request would close the connection to the leader whenever a refused client leaves.
        with trio.CancelScope(deadline=self._asked_at + WAIT_S_MAX, shield=True), suppress(LanyingError):
            await self._main.reader.wait_beyond(await self._newest_seq() - 1)
            self._requests_done = self._requests_begun
            return
        self._failed_at = trio.current_time()
