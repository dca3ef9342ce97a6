"""Says how far a node has carried out the requests for compaction (`machine.compaction`), for its health.

A request has four stages: the trimmer moves entries into blocks, the cleaner rewrites the older blocks, and then the
freed pages are overwritten while the topic index is cleaned. The report names the stage of the oldest unfinished
request, and a number that changes while that stage advances. By that ``log compact`` tells a large log from a stuck
node.
"""

from __future__ import annotations

from lanyinglog.diagnostics.reports import CompactionReport
from lanyinglog.log.driver import Driver
from lanyinglog.log.service import LogService
from lanyinglog.node.erasing import Erasing
from lanyinglog.store.stored_log import StoredLog

_FULL = "its disk is full, or has reached store_bytes_max"


def compaction_report(service: LogService, driver: Driver, store: StoredLog, erasing: Erasing) -> CompactionReport:
    """The node's state. It has only ``finished`` if no request is open."""
    trimmer, cleaner = driver.trimmer, driver.cleaner
    index = service.index
    report: CompactionReport = {"finished": min(erasing.requested_at, index.cleaning.requested_at)}
    if report["finished"] >= driver.machine.compaction.requested_at:
        return report
    if erasing.requested_at < cleaner.cleaned.requested_at:
        report |= {"stage": "overwriting", "progress": erasing.steps, "problem": erasing.problem}
    elif index.cleaning.requested_at < cleaner.cleaned.requested_at:
        report |= {"stage": "indexing", "progress": index.steps, "problem": None}
        if not store.has_capacity():
            report["problem"] = _FULL
    elif trimmer.base.applied + 1 < driver.machine.retained.first_entry:
        report |= {"stage": "compacting", "progress": trimmer.base.applied, "problem": trimmer.stuck}
        if trimmer.lacks_room:
            report["problem"] = _FULL
    else:
        report |= {"stage": "cleaning", "progress": cleaner.steps, "problem": driver.trim_problem}
    return report
