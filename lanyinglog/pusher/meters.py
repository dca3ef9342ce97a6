"""Counts what the pusher does, for its metrics port and for the table ``push.status`` (`push.status`)."""

from __future__ import annotations

import math
import secrets
from collections.abc import Callable, Iterator

import structlog
import trio

from lanyinglog.client.client import Client
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.errors import LanyingError
from lanyinglog.push.quotas import SpentQuota
from lanyinglog.push.status import (
    PROBLEM_REFRESH_S,
    REPORT_AGE_S_MAX,
    STATUS_TABLE,
    TEXT_CHARS_MAX,
    DeliveryProblem,
    Period,
    PusherReport,
    report_prefix,
)

REPORT_S = 3.0
ROWS_PER_REPORT_MAX = 30
"""A row has up to 7 KB. With many busy webhooks, each is reported less often."""
CLEAN_S = 3_600.0

log = structlog.get_logger()


class Meter:
    """The counters and state of one webhook, provider or component. No method waits."""

    def __init__(self, report: PusherReport, now: Callable[[], float], changed: Callable[[Meter], None]) -> None:
        self.report = report
        self.total = Period()
        """Since the process started."""
        self.delay_sum_s = 0.0
        self.missed: int | None = None
        """The messages that retention has taken from a webhook, once that is known."""
        self.quotas: dict[str, SpentQuota] = {}
        """The quotas of a provider that are spent, by scope."""
        self._now, self._changed = now, changed

    def count(self, outcome: str, count: int = 1) -> None:
        """Counts ``outcome``, which may be any word. ``sent``, ``retried`` and ``failed`` make the success rate."""
        self.total.counts[outcome] += count
        self.report.period(self._now()).counts[outcome] += count
        self._changed(self)

    def delay(self, seconds: float, count: int = 1) -> None:
        """Records how long after their publication ``count`` messages were delivered."""
        self.delay_sum_s += max(0.0, seconds) * count
        self.total.add_delay(seconds, count)
        self.report.period(self._now()).add_delay(seconds, count)
        self._changed(self)

    def answered(self, text: str) -> None:
        """Records an answer of the receiver, for people. It must have no secret and no user's data."""
        self.report.add_answer(text, self._now())
        self._changed(self)

    def working(self, lasts_s: float) -> None:
        """Records that broadcasts proceed, now and for ``lasts_s``."""
        self.report.working_until = max(self.report.working_until, self._now() + lasts_s)
        self._changed(self)

    def forget_answers(self) -> None:
        """Drops the recorded answers of the receiver. After a change of settings, they would describe a fault that may
        be gone.
        """
        if self.report.answers:
            self.report.answers = []
            self._changed(self)

    def set_problem(self, state: str, detail: str, *, since: float | None = None) -> None:
        """Reports that deliveries do not proceed, until `clear_problem`. ``doctor`` shows ``detail``."""
        report, known = self.report, self.report.problem
        is_new = known is None or known.state != state
        if is_new:
            log.warning("push_problem", kind=report.kind, name=report.name, state=state, why=detail)
        if since is None:
            since = self._now() if known is None or is_new else known.since
        report.problem = DeliveryProblem(state, detail[:TEXT_CHARS_MAX], since)
        self._changed(self)

    def clear_problem(self) -> None:
        """Reports that all is well, which also overrules what other pushers have found before."""
        if self.report.problem is not None:
            log.info("push_problem_ended", kind=self.report.kind, name=self.report.name)
            self._changed(self)
        self.report.problem, self.report.ok_at, self.report.failing_s = None, self._now(), 0.0


class Meters:
    """All meters of one pusher process. A meter that counts nothing writes nothing."""

    def __init__(self, pusher: str, now: Callable[[], float]) -> None:
        self._pusher, self._now = pusher, now
        self._process = secrets.token_hex(6)  # names need not be unique
        self._meters: dict[tuple[str, str], Meter] = {}
        self._changed: dict[Meter, None] = {}  # the longest unreported first
        self._woken = trio.lowlevel.ParkingLot()

    def __iter__(self) -> Iterator[Meter]:
        return iter(self._meters.values())

    def get(self, kind: str, name: str) -> Meter:
        if (kind, name) not in self._meters:
            self._meters[kind, name] = Meter(PusherReport(kind, name, self._pusher), self._now, self._note_change)
        return self._meters[kind, name]

    def forget(self, kind: str, name: str) -> None:
        if (meter := self._meters.pop((kind, name), None)) is not None:
            self._changed.pop(meter, None)

    async def working_providers(self, client: Client) -> set[str]:
        """The names of the providers at which broadcasts proceed, in any pusher. The report of another one may be
        `REPORT_S` old.
        """
        rows = paged_scan(client.table(STATUS_TABLE), report_prefix("provider"), linearizable=False)
        reports = [*[PusherReport.decode(row.value) async for row in rows], *(meter.report for meter in self)]
        return {report.name for report in reports if report and report.working_until > self._now() - 2 * REPORT_S}

    def _note_change(self, meter: Meter) -> None:
        if not self._changed:
            self._woken.unpark_all()
        self._changed[meter] = None

    async def report(self, client: Client) -> None:
        """Writes the reports that have changed, until cancelled. A failed write is repeated later."""
        clean_at = -math.inf
        while True:
            if not self._changed:
                with trio.move_on_after(PROBLEM_REFRESH_S / 2):
                    await self._woken.park()
            for meter in self:
                if meter.report.problem is not None and abs(self._now() - meter.report.updated) >= PROBLEM_REFRESH_S:
                    self._changed[meter] = None
            if not self._changed:
                continue
            try:
                await self.write(client)
                if trio.current_time() >= clean_at:
                    await self._delete_old(client)
                    clean_at = trio.current_time() + CLEAN_S
            except LanyingError as error:
                log.warning("push_status_waits", why=error.message)
                await trio.sleep(PROBLEM_REFRESH_S / 4)
            await trio.sleep(REPORT_S)

    async def write(self, client: Client) -> None:
        """Writes the reports that have waited longest."""
        meters = list(self._changed)[:ROWS_PER_REPORT_MAX]
        if not meters:
            return
        try:
            async with client.batch() as batch:
                for meter in meters:
                    del self._changed[meter]
                    report = meter.report
                    report.updated = self._now()
                    batch.put(STATUS_TABLE, report_prefix(report.kind, report.name) + self._process, report.encode())
        except BaseException:
            self._changed |= dict.fromkeys(meter for meter in self if meter in meters)
            raise

    async def _delete_old(self, client: Client) -> None:
        table, oldest_ns = client.table(STATUS_TABLE), (self._now() - REPORT_AGE_S_MAX) * 1e9
        keys = [row.key async for row in paged_scan(table, linearizable=False) if row.timestamp < oldest_ns]
        for at in range(0, len(keys), 1_000):
            async with client.batch() as batch:
                for key in keys[at : at + 1_000]:
                    batch.delete(STATUS_TABLE, key)
