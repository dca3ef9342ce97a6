"""The health check of archives, from the reports of their archivers. A cluster without one has no such finding."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from lanyinglog.diagnostics.checks import Finding
from lanyinglog.diagnostics.version_checks import version_note
from lanyinglog.format.archive_report import ARCHIVES_TABLE, ArchiveReport
from lanyinglog.text.escaping import command

GAP_SHOWN_S = 86_400


def check_archives(reports: Mapping[str, ArchiveReport], now: float) -> Iterator[Finding]:
    for address, report in reports.items():
        lag_s, log = report.lag_s(now), min(report.times, key=report.times.__getitem__)
        found = f"{address}: its lag is at most {lag_s:.0f} s"
        if report.without_base:
            found += f", and it has no base of {', '.join(report.without_base)} yet"
        if report.problem:
            found += f"; an archiver last failed at the {report.problem}"
        if report.continuous and lag_s > report.schedule.lag_s_max:
            forget = command("table delete", ARCHIVES_TABLE, address)
            advice = f"start an archiver, or read what it logs about {log}; if this archive is out of use: {forget}"
            yield Finding("archive", None, False, found, advice)
        else:
            yield Finding("archive", None, True, found)
        for name, seconds in report.stuck(now).items():
            task = report.tasks[name]
            cause = task.cause if task.failed_at > task.succeeded_at else "it has neither ended nor failed"
            advice = "check the store, and the archiver's permissions there. Until then, --keep may not hold"
            yield Finding("stuck", None, False, f"{address}: the {name} has waited {seconds:,.0f} s: {cause}", advice)
        if report.gap and (ago_s := now - report.gap_at / 1e9) < GAP_SHOWN_S:
            advice = "archive info shows the gap; keep more in that log, or run a second archiver"
            yield Finding("archive", None, False, f"{address}: a gap {ago_s:.0f} s ago: {report.gap}", advice)
        yield version_note(f"the archiver that last wrote to {address}", report.version)
