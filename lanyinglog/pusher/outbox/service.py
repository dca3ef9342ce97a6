"""Keeps a relay running through failures, and reports its state: for the metrics, and to the log for ``doctor``."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import structlog
import trio

from lanyinglog import __version__
from lanyinglog.client.client import Client
from lanyinglog.errors import LanyingError
from lanyinglog.push.outbox import LATE_S, REPORT_S, REPORTS_TABLE, TABLE_NAME, OutboxReport
from lanyinglog.pusher.outbox.relay import CALL_S, IDLE_SHARE, POLL_S, OutboxRelay
from lanyinglog.pusher.outbox.table import OutboxTable
from lanyinglog.tasks.backoff import Backoff

MEASURE_S, MEASURE_S_MAX = 2.0, 15.0
RETRY_S_MIN = 0.1
RETRY_S_MAX = 5.0
HIDDEN = (
    "row-level security may hide rows from it. Its role needs BYPASSRLS, or no restrictive policy and this one:"
    f" CREATE POLICY relay ON {TABLE_NAME} TO ROLE USING (true)"
)

log = structlog.get_logger()


class OutboxService:
    """Keeps the relay of the outbox at ``url`` running through failures, and reports its state. ``name`` is that of the
    process, for people. Raises `ConfigError` for an invalid ``url``.
    """

    def __init__(self, url: str, name: str) -> None:
        self._table = OutboxTable(url)
        self._relay: OutboxRelay | None = None
        self._may_miss_rows = False
        self.report = OutboxReport(name, version=__version__)

    @property
    def published(self) -> int:
        return 0 if self._relay is None else self._relay.published

    async def run(self, client: Client) -> None:
        """Relays the outbox's rows, and measures and reports its state, until it is cancelled."""
        self._relay = OutboxRelay(self._table, client)
        log.info("outbox_started", database=self._table.database.name)
        try:
            async with trio.open_nursery() as tasks:
                tasks.start_soon(self._keep_reporting, client)
                tasks.start_soon(self._keep_measuring, self._relay)
                await self._keep_relaying(self._relay)
        finally:
            self._table.database.engine.dispose()

    async def _keep_relaying(self, relay: OutboxRelay) -> None:
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        while True:
            try:
                await relay.step()
            except Exception as error:  # even a bug must not end the pusher's other work
                is_expected = isinstance(error, LanyingError)
                self._note_problem(str(error) if is_expected else repr(error), with_traceback=not is_expected)
                await trio.sleep(backoff.next_s())
                continue
            if self._may_miss_rows:  # it goes on with the rows that it sees
                self._note_problem(HIDDEN)
                await trio.sleep(POLL_S)  # or it would spin on one that it may not change
            elif self.report.problem is not None and not relay.is_behind_mark:
                log.info("outbox_resumed")
                self.report = replace(self.report, problem=None)
                backoff.reset()

    def _note_problem(self, why: str, *, with_traceback: bool = False) -> None:
        if why != self.report.problem:
            log.warning("outbox_waits", why=why, exc_info=with_traceback)
        self.report = replace(self.report, problem=why)

    async def _keep_measuring(self, relay: OutboxRelay) -> None:
        while True:
            oldest_s = set_aside = None
            began = trio.current_time()
            # The relay reports a failure of the database. SQLite may hold a time that is invalid, or has a zone.
            with suppress(LanyingError, ValueError, TypeError):
                self._may_miss_rows = await relay.in_thread(self._table.may_hide_rows)
                oldest_s, set_aside = await relay.in_thread(self._table.figures)
            self.report = replace(self.report, oldest_s=oldest_s, set_aside=set_aside)
            # Beside an old snapshot, finding the oldest row reads all that were deleted since.
            await trio.sleep(min(max(MEASURE_S, (trio.current_time() - began) / IDLE_SHARE), MEASURE_S_MAX))

    async def _keep_reporting(self, client: Client) -> None:
        """Writes the report when ``doctor`` would find something else in it, and otherwise every `REPORT_S`."""
        table, key = client.table(REPORTS_TABLE), self._table.database.name[-100:]
        written, written_at, refusal = None, trio.current_time(), None
        while True:
            await trio.sleep(MEASURE_S / 2)
            state = (self.report.problem, self.report.set_aside, (self.report.oldest_s or 0) >= LATE_S)
            # Until the first statement has ended there is nothing to tell, and `doctor` would take that for a failure.
            is_known = self.report.problem is not None or self.report.oldest_s is not None
            if (is_known and state != written) or trio.current_time() - written_at >= REPORT_S:
                written, written_at = state, trio.current_time()
                try:
                    await table.put(key, self.report.encode(), timeout=CALL_S)
                except LanyingError as error:
                    if error.code != refusal:
                        log.warning("outbox_report_waits", why=error.message)
                    refusal = error.code
