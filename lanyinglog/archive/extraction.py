"""Rebuilds all logs of a cluster as of one moment. The routes of ``main`` at that moment say which logs it had."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

from lanyinglog.archive.catalog import Folder, all_folders
from lanyinglog.archive.layout import NS, SKIPPED, NotRestorable, log_folder
from lanyinglog.archive.object_store import ObjectStore
from lanyinglog.archive.replaying import ClockAhead, Cut, Progress, Rebuilt, rebuild
from lanyinglog.errors import ConfigError
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.routes import MAIN, LogRoute

_NEAR_NS = 300 * NS
"""When a time is suggested, a log counts as existing for this long around its archive, unless a base knows better."""


def archived_folders(store: ObjectStore) -> list[Folder]:
    """Raises `NotRestorable` if there is none."""
    if folders := [one for one in all_folders(store) if next(store.objects(one.path), None)]:  # some keep empty ones
        return folders
    error = NotRestorable(f"there is no archive in {store.address}")
    error.advice = "check the address; archive run creates an archive"
    raise error


class Extraction:
    """The logs in ``seqs`` are cut after those seqs. The others are cut at ``time``, or else at the time of the first
    of those seqs, or else not at all. Raises `NotRestorable` and `ConfigError`.
    """

    def __init__(self, store: ObjectStore, *, time: int | None, seqs: Mapping[str, int], era: str | None) -> None:
        self._store, self._time, self._seqs, self._named_era = store, time, seqs, era
        self._is_time_exact = True
        self._skip: Collection[str] = ()
        self.warnings: list[str] = []
        folders = archived_folders(store)
        self._main = self._choose_main(folders)
        self._folders = [
            self._main,
            *(one for one in folders if one.log != MAIN and _cluster_era(one) == self._main.era),
        ]
        self._unreadable = [one for one in folders if one.newest is None]

    def _choose_main(self, folders: list[Folder]) -> Folder:
        mains = [one for one in folders if one.log == MAIN]
        if self._named_era is not None:
            eras = {_cluster_era(one) for one in folders if one.era == self._named_era}
            if not (named := [one for one in mains if one.era in eras]):
                raise ConfigError(
                    f"--era {self._named_era}: the archive has only {', '.join(one.era for one in mains)}"
                )
            return named[0]
        if not mains:
            raise NotRestorable(f"{self._store.address} lacks the log main")
        if len(mains) == 1:
            return mains[0]
        periods = [(one, period) for one in mains for period in one.coverage()]
        if (time := self._time) is not None and periods:
            distances = [(max(0, period.start - time, time - period.end), one) for one, period in periods]
            least = min(distance for distance, _ in distances)
            mains = [one for one in mains if (least, one) in distances]
        elif not self._seqs and all(one.bases for one in mains):  # the newest era, unless another went on beside it
            began = max(one.bases[0].made for one in mains)
            ongoing = [one for one, period in periods if period.end >= began]
            mains = [one for one in mains if one.bases[0].made == began or one in ongoing]
        return _only(mains)

    def run(self, directory: Path, skip: Collection[str], progress: Progress) -> list[Rebuilt]:
        """Writes each log into a subdirectory of its name, and returns them, ``main`` first."""
        logs: dict[str, Rebuilt] = {}
        self._skip = skip
        for name, seq in self._seqs.items():
            if not (named := [one for one in self._folders if one.log == name]):
                raise ConfigError(f"--until {name}:{seq}: the archive has no log {name}")
            folder = _only([one for one in named if one.era == self._named_era] or named)
            first = logs[name] = self._rebuild(folder, Cut(seq=seq), directory, progress)
            if self._time is None:
                self._time, self._is_time_exact = first.time, not first.is_ahead
        main = logs.pop(MAIN, None) or self._rebuild(self._main, self._cut(self._main), directory, progress)
        rebuilt = [main]
        for route in main.routes:
            if route.name in logs:
                if logs[route.name].folder.path.startswith(log_folder(route.name, route.id)):
                    rebuilt.append(logs.pop(route.name))
            elif {route.name, route.base_name}.isdisjoint(skip) and (found := self._folder_of(route)):
                rebuilt.append(self._rebuild(found, self._cut(found), directory, progress))
            else:
                self.warnings.append(f"the log {route.name} is skipped: restore with --empty {route.name}")
        for name in logs:
            raise ConfigError(f"--until {name}:{self._seqs[name]}: that log does not exist where main is cut")
        self.warnings += [f"{why}; it was not needed" for one in rebuilt for why in one.folder.damage]
        return rebuilt

    def _cut(self, folder: Folder) -> Cut:
        if self._is_time_exact or self._time is None:
            return Cut(self._time)
        time = min([self._time, *(period.end for period in folder.coverage()[-1:])])
        self.warnings.append(f"that seq's timestamp is ahead, so the log {folder.log} is cut at the time of its upload")
        return Cut(time)

    def _folder_of(self, route: LogRoute) -> Folder | None:
        """None if the archiver has skipped the log."""
        above = log_folder(route.name, route.id)
        folder = next((one for one in (*self._folders, *self._unreadable) if one.path.startswith(above)), None)
        if self._store.get(above + SKIPPED) is not None:
            periods = folder.coverage() if folder else []
            return folder if any(one.start <= (self._time or 0) <= one.end for one in periods) else None
        if folder is None:
            error = NotRestorable(f"the cluster had the log {route.name}, but the archive has nothing of it")
            error.advice = f"give a time before its creation, or leave it out with --skip {route.name}"
            raise error
        return folder

    def _rebuild(self, folder: Folder, cut: Cut, directory: Path, progress: Progress) -> Rebuilt:
        try:
            return rebuild(folder, cut, directory / folder.log, progress)
        except ClockAhead:
            raise
        except NotRestorable as error:
            times = [utc_time(one) for one in self._nearest(folder, cut.time)]
            failure = NotRestorable("; ".join([error.message, *folder.damage[:3]]))
            failure.advice = f"the nearest times that work: {' and '.join(times) or 'none'}"
            if folder.log != MAIN:
                failure.advice += f"; or leave it out with --skip {folder.log}"
            raise failure from error

    def _nearest(self, failed: Folder, time: int | None) -> list[int]:
        """The last time before ``time`` and the first after it that all logs cover, or else that ``failed`` does."""
        # It may have been pruned since it was listed.
        failed.bases = [one for one in Folder(self._store, failed.path).bases if one in failed.bases]
        wanted = (one for one in self._folders if {one.log, one.log.partition(".")[0]}.isdisjoint(self._skip))
        periods = {one: one.coverage() for one in {failed, *wanted}}

        def covers(folder: Folder, at: int) -> bool:
            return any(one.start <= at <= one.end for one in periods[folder])

        def exists(folder: Folder, at: int) -> bool:
            if folder.log == MAIN or not (own := periods[folder]):
                return folder.log == MAIN
            earlier = (one for one in self._main.bases if one.made < folder.bases[0].made)
            absent_at = [max(one.made, one.timestamp) for one in earlier if not folder.path.startswith(tuple(one.logs))]
            return max([own[0].start - _NEAR_NS, *absent_at]) < at <= own[-1].end + _NEAR_NS

        def works(at: int) -> bool:
            """Of the logs that have had one name, only one exists at a time."""
            covered = {one.log for one in periods if covers(one, at)}
            return all(one.log in covered for one in periods if exists(one, at))

        ends = sorted(
            at for own in periods.values() for one in own for at in (one.start, one.end) if covers(failed, at)
        )
        ends = [at for at in ends if works(at)] or ends
        before = [at for at in ends if time is None or at < time]
        return before[-1:] + ends[len(before) :][:1]


def _cluster_era(folder: Folder) -> str:
    return folder.era if folder.newest is None else folder.newest.eras[-1]


def _only(folders: list[Folder]) -> Folder:
    if len(folders) > 1:
        names = (f"--era {one.era}" + (f" (cluster {one.newest.cluster})" if one.newest else "") for one in folders)
        error = ConfigError(f"several eras of the log {folders[0].log} fit: give {' or '.join(names)}")
        error.advice = "archive info shows the times of each"
        raise error
    return folders[0]
