"""When data that is hidden or deleted now will have left the nodes' files. ``user forget`` and ``log purge`` say so."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, cast

from lanyinglog.cli.terminal import output
from lanyinglog.diagnostics.holds import advice_for_hold, why_held
from lanyinglog.diagnostics.reports import LogReport
from lanyinglog.errors import LanyingError
from lanyinglog.format.archive_report import ARCHIVES_TABLE, ArchiveReport, archive_reports
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.routes import MAIN
from lanyinglog.text.escaping import command

if TYPE_CHECKING:
    from lanyinglog.client.blocking import Client

ERASURE_S = 600
"""The time from the end of retention to the end of erasure: twice the longest pause of `node.erasing` and
`log.indexer`."""
ERASURE_S_PER_GB = 180
"""The further time that erasure takes for each GB of a data file. It covers two passes on an SSD: the one that is under
way, and the next."""
_MINUTES = len("2026-12-17 07:27")
_NS = 10**9


def report_erasure(client: Client, logs: Iterable[str], form: str) -> str | None:
    """Says on standard error when each of ``logs`` will have erased what it has now. Returns the latest time, in UTC,
    or None if one of them has none.
    """
    times: list[int | None] = []
    for log in logs:
        try:
            at, words = erasure_of(client.log(log).log_info(), time.time())
            if at is not None:
                at, words = with_archives(at, words, log, _archives(client))
        except LanyingError as error:  # the command itself has succeeded
            at, words = None, f"it is not known when the log {log} erases the data: {error.message}"
        if at is None:
            output.warn(words, form=form)
        elif output.is_table(form):
            output.note(words)
        times.append(at)
    known = [at for at in times if at is not None]
    return utc_time(max(known) * _NS) if known and len(known) == len(times) else None


def _archives(client: Client) -> dict[str, ArchiveReport]:
    return archive_reports(client.log(MAIN).table(ARCHIVES_TABLE).scan(linearizable=True))


def with_archives(at: int, words: str, log: str, archives: Mapping[str, ArchiveReport]) -> tuple[int | None, str]:
    """Returns the time ``at`` and the sentence ``words`` from `erasure_of`, extended to the ``archives`` that have
    ``log``. The time is None if an archive keeps the data for ever.
    """
    latest = at
    for address, report in archives.items():
        if log not in report.times:
            continue
        if report.schedule.erasure_s is None:
            return None, f"{words}. The archive {address} keeps it for ever, because its archiver has no --keep"
        latest = max(latest, until := at + math.ceil(report.schedule.erasure_s))
        words += f". The archive {address} keeps it until {output.local_time(until * _NS)[:_MINUTES]}"
    return latest, words


def erasure_of(info: Mapping[str, Any], now: float) -> tuple[int | None, str]:
    """Returns when the log whose ``log_info`` is ``info`` will have erased what it has ``now``, and a sentence that
    says so. The time is in seconds since the epoch, or None if there is no fixed time.
    """
    log = info["log"]
    stays = f"the data stays in the files of the log {log}, and in new backups"
    remedy = command("log set", options=("--max-age", "30d", *(() if log == MAIN else ("--log", log))))
    if info["max_age_s"] is None:
        if info["max_bytes"] is None and info["max_messages"] is None:
            return None, f"no retention is set, so {stays}, for ever. To have it erased, set an age limit: {remedy}"
        return None, f"{stays}, until newer messages displace it. For a fixed time, set an age limit: {remedy}"
    if info.get("drill"):
        return None, f"{stays}, because nothing expires in a drill. The age limit applies again when that is ended"
    if info.get("problem"):
        return None, f"{stays}, because its leader cannot trim old entries: {info['problem']}"
    if info.get("held_bytes"):
        report = cast(LogReport, info)
        return None, f"{stays}, for as long as {why_held(report)}: {advice_for_hold(report)}"
    at = int(now + info["max_age_s"] + ERASURE_S + ERASURE_S_PER_GB * info["file_bytes"] / 1e9)
    when = output.local_time(at * _NS)[:_MINUTES]
    erases = f"the log {log} erases the data from the nodes' files by {when}"
    if info.get("held_for"):
        erases += ", unless a group still holds jobs or dead letters of today by then"
    return at, f"{erases}. Backups made until then keep it"
