"""The health check of SQL outboxes, from the reports of their relays. A cluster without one has no such finding."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from lanyinglog.diagnostics.checks import Finding
from lanyinglog.diagnostics.version_checks import version_note
from lanyinglog.format.tables import Row
from lanyinglog.push.outbox import LATE_S, REPORT_S, REPORTS_TABLE, OutboxReport
from lanyinglog.text.escaping import command

SILENT_S = 3 * REPORT_S


def check_outboxes(rows: Iterable[Row], now: float) -> Iterator[Finding]:
    for row in rows:
        if (report := OutboxReport.decode(row.value)) is None:
            continue
        database = row.key
        age = f"the oldest row has waited {report.oldest_s:.0f} s" if report.oldest_s else "no row waits"
        problems: list[tuple[str, str]] = []
        if (silent_s := now - row.timestamp / 1e9) > SILENT_S:
            forget = command("table delete", REPORTS_TABLE, database)
            advice = f"start one with lanyinglog outbox run; if this outbox is out of use: {forget}"
            problems.append((f"no relay has reported for {silent_s:.0f} s", advice))
        elif report.problem is not None:
            problems.append((f"the relay on {report.relay} waits: {report.problem}", "fix that; no row is lost"))
        elif report.oldest_s is None:
            problems.append((f"the relay on {report.relay} has no answer from its database", "read that relay's log"))
        elif report.oldest_s >= LATE_S:
            problems.append((age, f"read the log of the relay on {report.relay}, and check the database's load"))
        if report.set_aside:
            advice = "lanyinglog outbox list shows why; correct and retry them, or delete them"
            problems.append((f"rows set aside: {report.set_aside}", advice))
        for found, advice in problems:
            yield Finding("outbox", None, False, f"{database}: {found}", advice)
        if not problems:
            yield Finding("outbox", None, True, f"{database}: {age}")
        if silent_s <= SILENT_S:
            yield version_note(f"the relay on {report.relay}", report.version)
