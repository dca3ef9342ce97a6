"""Writes the attempts of one webhook to the log, and deletes the old ones (`push.webhooks.attempts`)."""

from __future__ import annotations

import math
from collections import deque

import structlog
import trio

from lanyinglog.client.client import Client
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.errors import LanyingError
from lanyinglog.format import tables
from lanyinglog.push.webhooks.attempts import (
    ATTEMPTS_MAX,
    ATTEMPTS_TABLE,
    SENT_AT_ONCE_MAX,
    DeliveryAttempt,
    attempts_prefix,
    recent,
)
from lanyinglog.pusher.meters import Meter

WRITE_S = 3.0
ROWS_PER_CLEANING = 100
RETRY_S = 15.0

log = structlog.get_logger()


class AttemptHistory:
    """Records one webhook's attempts in the log, in the background. Deliveries never wait for it. If it can't write, it
    forgets the oldest attempts.
    """

    def __init__(self, client: Client, meter: Meter) -> None:
        self._client, self._report = client, meter.report
        self._unwritten: deque[DeliveryAttempt] = deque(maxlen=ATTEMPTS_MAX)
        self._added = trio.lowlevel.ParkingLot()
        self._uncleaned = math.inf  # earlier processes may have left rows

    def add(self, attempt: DeliveryAttempt, *, is_first: bool) -> None:
        if is_first and attempt.outcome == "sent":
            self._report.attempts = [*self._report.attempts[1 - SENT_AT_ONCE_MAX :], attempt]
        else:
            self._unwritten.append(attempt)
            self._added.unpark_all()

    def forget(self) -> None:
        self._report.attempts = []
        self._unwritten.clear()

    async def run(self) -> None:
        """Writes the attempts that were added, and deletes old ones, until cancelled."""
        while True:
            while not self._unwritten:
                await self._added.park()
            try:
                await self._write()
            except LanyingError as error:
                log.warning("push_status_waits", why=error.message)
                await trio.sleep(RETRY_S)
            await trio.sleep(WRITE_S)

    async def _write(self) -> None:
        attempts, name = list(self._unwritten), self._report.name
        self._unwritten.clear()
        self._uncleaned += len(attempts)
        try:
            await self._client.publish_batch(
                [tables.put(ATTEMPTS_TABLE, attempt.key(name), attempt.encode()) for attempt in attempts]
            )
        except LanyingError:
            self._unwritten = deque([*attempts, *self._unwritten], maxlen=ATTEMPTS_MAX)
            raise
        if self._uncleaned >= ROWS_PER_CLEANING:
            await self._clean()
            self._uncleaned = 0

    async def _clean(self) -> None:
        rows = paged_scan(self._client.table(ATTEMPTS_TABLE), attempts_prefix(self._report.name), linearizable=False)
        stored = {row.key: DeliveryAttempt.decode(row.value) async for row in rows}
        kept = set(recent(filter(None, stored.values())))
        old = [tables.delete(ATTEMPTS_TABLE, key) for key, attempt in stored.items() if attempt not in kept]
        for at in range(0, len(old), ATTEMPTS_MAX):
            await self._client.publish_batch(old[at : at + ATTEMPTS_MAX])
