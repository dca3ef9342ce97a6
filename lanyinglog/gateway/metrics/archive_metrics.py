"""The lag of a cluster's archives. The nodes serve it, because it matters most when no archiver runs."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from lanyinglog.errors import LanyingError
from lanyinglog.format.archive_report import ARCHIVES_MAX, ARCHIVES_TABLE, ArchiveReport, archive_reports
from lanyinglog.format.tables import ALL_KEYS
from lanyinglog.log.tables.reader import TableReader
from lanyinglog.process.metrics import gauges
from lanyinglog.push.drill import DRILL_KEY
from lanyinglog.push.names import SETUP_TABLE


class ArchiveCollector(Collector):
    def __init__(self, tables: TableReader) -> None:
        self._tables = tables

    def collect(self) -> Iterator[Metric]:
        try:
            rows = self._tables.scan_now(ARCHIVES_TABLE, ALL_KEYS, limit=ARCHIVES_MAX).rows
            drill = self._tables.get_now(SETUP_TABLE, [DRILL_KEY.encode()])
        except LanyingError:  # a snapshot is being installed, and the other metrics are wanted all the more
            return
        if rows and not (drill and drill.rows):
            yield from archive_metrics(archive_reports(rows))


def archive_metrics(reports: Mapping[str, ArchiveReport]) -> Iterator[Metric]:
    lags = {address: report.lag_s(time.time()) for address, report in reports.items()}
    text = "An upper bound of the time for which the archive lacks changes. Archivers report once a minute."
    yield gauges("archive_lag_seconds", text, "archive", lags)
    limits = {address: report.schedule.lag_s_max for address, report in reports.items() if report.continuous}
    yield gauges("archive_lag_limit_seconds", "The lag above which no archiver keeps up.", "archive", limits)
    stuck = {address: max(report.stuck(time.time()).values(), default=0) for address, report in reports.items()}
    yield gauges("archive_stuck_seconds", "How long a task such as pruning has been stuck, or 0.", "archive", stuck)
