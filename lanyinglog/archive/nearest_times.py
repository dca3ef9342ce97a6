"""Suggests times that an extraction could use, after it has failed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from lanyinglog.archive.catalog import Coverage, Folder
from lanyinglog.archive.layout import NS
from lanyinglog.format.routes import MAIN

_NEAR_NS = 300 * NS
"""A log counts as existing for this long around its archive, unless a base of ``main`` knows better."""


def nearest_times(time: int | None, failed: Folder, main: Folder, wanted: Iterable[Folder]) -> list[int]:
    """The last time before ``time`` and the first after it that all ``wanted`` logs cover, or else that ``failed``
    does.
    """
    periods = {folder: folder.coverage() for folder in {failed, *wanted}}

    def works(at: int) -> bool:
        """Whether the archive covers the time ``at`` for each log that existed then. Of the logs that have had one
        name, only one exists at a time.
        """
        covered = {folder.log for folder, own in periods.items() if _covers(own, at)}
        return all(folder.log in covered for folder, own in periods.items() if _exists(folder, own, main, at))

    ends: list[int] = []
    for own in periods.values():
        for period in own:
            ends += [period.start, period.end]
    of_failed = [at for at in sorted(ends) if _covers(periods[failed], at)]
    of_all = [at for at in of_failed if works(at)]
    candidates = of_all or of_failed
    if time is None:
        return candidates[-1:]
    before = [at for at in candidates if at < time]
    after = [at for at in candidates if at >= time]
    return before[-1:] + after[:1]


def _covers(periods: Sequence[Coverage], at: int) -> bool:
    return any(period.start <= at <= period.end for period in periods)


def _exists(folder: Folder, periods: Sequence[Coverage], main: Folder, at: int) -> bool:
    if folder.log == MAIN:
        return True
    if not periods:
        return False
    absent_until = periods[0].start - _NEAR_NS
    for base in main.bases:
        if base.made < folder.bases[0].made and not folder.path.startswith(tuple(base.logs)):
            absent_until = max(absent_until, base.made, base.timestamp)
    return absent_until < at <= periods[-1].end + _NEAR_NS
