"""Rebuilds all logs of a cluster as of one moment.

1. `histories` chooses the cluster and era.
2. The logs that are cut at a seq are rebuilt (`replaying`). The first of them gives the time, unless there is one.
3. ``main`` is rebuilt. Its routes at the cut say which other logs the cluster had.
4. Those are rebuilt at the same time, or to their ends.
5. If no cut was asked for, and the ends differ (`uneven_ends`), all are rebuilt again at the earliest end. That is an
   error if it would drop messages, because only the user can choose between those and logs that agree.

Whatever the result lacks or undoes is an error, with the `nearest_times` that work, or one of `Extraction.warnings`.
"""

from __future__ import annotations

import shutil
from collections.abc import Collection, Mapping
from pathlib import Path

from lanyinglog.archive.catalog import Folder, is_skipped
from lanyinglog.archive.histories import archived_folders, choose_main, cluster_eras, is_related, only
from lanyinglog.archive.later_changes import removed_logs
from lanyinglog.archive.layout import NotRestorable, log_folder
from lanyinglog.archive.nearest_times import nearest_times
from lanyinglog.archive.object_store import ObjectStore
from lanyinglog.archive.replaying import ClockAhead, Cut, Progress, Rebuilt, rebuild
from lanyinglog.archive.uneven_ends import CommonEnd, common_end
from lanyinglog.errors import ConfigError
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.routes import MAIN, LogRoute

RIGHTS_GO_BACK = (
    "rights go back in time too: any later revocation, erasure, or change of a key, login or room is undone. Restore"
    " with --drill, and repeat those before you end it"
)


class Extraction:
    """Rebuilds all logs of a cluster from an archive into ``directory``.

    The logs in ``seqs`` are cut after those seqs. The others are cut at ``time``, or else at the time of the first of
    those seqs, or else at the last moment that all have. With ``to_ends``, each goes to its own end. Raises
    `NotRestorable` and `ConfigError`.
    """

    def __init__(
        self,
        store: ObjectStore,
        directory: Path,
        *,
        time: int | None,
        seqs: Mapping[str, int],
        era: str | None,
        skip: Collection[str],
        progress: Progress,
        to_ends: bool = False,
    ) -> None:
        self._store = store
        self._directory = directory
        self._progress = progress
        self._time = time
        self._seqs = seqs
        self._named_era = era
        self._skip = skip
        self._to_ends = to_ends
        self._is_time_exact = True
        self._removed_later: set[str] = set()
        self.warnings: list[str] = []
        self._all = archived_folders(store)
        self._main = choose_main(self._all, era=era, time=time, by_seq=bool(seqs))
        self._folders = [self._main]  # those of the chosen history
        for folder in self._all:
            if folder.log != MAIN and cluster_eras(folder)[-1] == self._main.era:
                self._folders.append(folder)

    def run(self) -> list[Rebuilt]:
        """Writes each log into a subdirectory of its name, and returns them, ``main`` first."""
        logs = self._rebuild_all()
        if self._time is None:
            logs = self._settle_ends(logs)
        self._warn_of_other_histories()
        for log in logs:
            self.warnings += [f"{why}; it was not needed" for why in log.folder.damage]
        self.warnings.append(RIGHTS_GO_BACK)
        return logs

    def _rebuild_all(self) -> list[Rebuilt]:
        at_seqs = {name: self._rebuild_at_seq(name, seq) for name, seq in self._seqs.items()}
        if MAIN in at_seqs:
            main = at_seqs.pop(MAIN)
        else:
            main = self._rebuild_at_time(self._main)
        logs = [main]
        for route in main.routes:
            if route.name not in at_seqs:
                log = self._rebuild_routed(route)
                if log is not None:
                    logs.append(log)
            elif at_seqs[route.name].folder.path.startswith(log_folder(route.name, route.id)):
                logs.append(at_seqs.pop(route.name))
        if at_seqs:
            name = next(iter(at_seqs))
            raise ConfigError(f"--until {name}:{self._seqs[name]}: that log does not exist where main is cut")
        return logs

    def _settle_ends(self, logs: list[Rebuilt]) -> list[Rebuilt]:
        """Returns ``logs``, which go to their own ends, or else those of the last moment that they have in common."""
        end = common_end(logs, self._directory)
        if not end.later_messages:
            return logs
        complete = f"the log {end.shortest} is complete only until {utc_time(end.time)}"
        longer = ", ".join(end.later_messages)
        if self._to_ends:
            self.warnings.append(f"{complete}, and may lack what belongs to later changes of {longer}")
            return logs
        if any(end.later_messages.values()):
            raise _choice_needed(complete, end, logs)
        for log in logs:
            shutil.rmtree(self._directory / log.folder.log)
        self._time = end.time
        self.warnings = [  # the others come again
            f"{complete}, so all logs end there. That drops no message, but later changes of {longer}, such as"
            " acknowledgements or settings. --until end keeps them"
        ]
        try:
            return self._rebuild_all()
        except NotRestorable as error:
            error.advice += "; or let each log go to its own end with --until end"
            raise

    def _rebuild_at_seq(self, name: str, seq: int) -> Rebuilt:
        named = [folder for folder in self._folders if folder.log == name]
        if not named:
            raise ConfigError(f"--until {name}:{seq}: the archive has no log {name}")
        of_named_era = [folder for folder in named if folder.era == self._named_era]
        log = self._rebuild(only(of_named_era or named), Cut(seq=seq))
        if self._time is None:
            self._time = log.time
            self._is_time_exact = not log.is_ahead
        return log

    def _rebuild_at_time(self, folder: Folder) -> Rebuilt:
        if self._is_time_exact or self._time is None:
            return self._rebuild(folder, Cut(self._time))
        self.warnings.append(f"that seq's timestamp is ahead, so the log {folder.log} is cut at the time of its upload")
        time = self._time
        if end := folder.end():
            time = min(time, end)
        return self._rebuild(folder, Cut(time))

    def _rebuild_routed(self, route: LogRoute) -> Rebuilt | None:
        """Rebuilds the log of ``route`` at the time of the cut. Returns None, and adds a warning, if the log is left
        out.
        """
        above = log_folder(route.name, route.id)
        folder = self._folder_below(above)
        if route.name in self._skip or route.base_name in self._skip or self._was_skipped(above, folder):
            return self._leave_out(route, "is skipped")
        is_removed = route.base_name in self._removed_later
        if is_removed and (folder is None or not folder.base_names):
            return self._leave_out(route, "was removed before it was archived")
        if folder is None:
            error = NotRestorable(f"the cluster had the log {route.name}, but the archive has nothing of it")
            error.advice = f"give a time before its creation, or leave it out with --skip {route.name}"
            raise error
        if is_removed:  # no archiver can confirm a removed log
            end = folder.end()
            if self._time is not None and 0 < end < self._time:
                self.warnings.append(
                    f"the log {route.name} was removed, and anything after {utc_time(end)} is lost with it"
                )
                return self._rebuild(folder, Cut())
        return self._rebuild_at_time(folder)

    def _folder_below(self, above: str) -> Folder | None:
        """The chosen history's folder in the log's folder ``above``, or else one there whose history is unknown."""
        for folder in self._folders:
            if folder.path.startswith(above):
                return folder
        for folder in self._all:
            if folder.newest is None and folder.path.startswith(above):
                return folder
        return None

    def _was_skipped(self, above: str, folder: Folder | None) -> bool:
        if not is_skipped(self._store, above):
            return False
        if folder is None:
            return True
        time = self._time or 0
        return not any(period.start <= time <= period.end for period in folder.coverage())

    def _leave_out(self, route: LogRoute, why: str) -> Rebuilt | None:
        self.warnings.append(f"the log {route.name} {why}: restore with --empty {route.name}")
        return None

    def _rebuild(self, folder: Folder, cut: Cut) -> Rebuilt:
        try:
            log = rebuild(folder, cut, self._directory / folder.log, self._progress)
        except ClockAhead:
            raise
        except NotRestorable as error:
            raise self._with_nearest_times(error, folder, cut) from error
        if cut != Cut() and folder.log == MAIN and log.routes:
            self._removed_later = removed_logs(folder, log.commit)
        return log

    def _with_nearest_times(self, error: NotRestorable, folder: Folder, cut: Cut) -> NotRestorable:
        listed_anew = Folder(self._store, folder.path).base_names
        for name in set(folder.base_names) - set(listed_anew):
            folder.leave_out(name, NotRestorable(f"{folder.path}{name.name} has just been pruned"))
        wanted = []
        for candidate in self._folders:
            base_name, _, _ = candidate.log.partition(".")
            if candidate.log not in self._skip and base_name not in self._skip:
                wanted.append(candidate)
        times = [utc_time(time) for time in nearest_times(cut.time, folder, self._main, wanted)]
        failure = NotRestorable("; ".join([error.message, *folder.damage[:3]]))
        failure.advice = f"the nearest times that work: {' and '.join(times) or 'none'}"
        if folder.log != MAIN:
            failure.advice += f"; or leave it out with --skip {folder.log}"
        return failure

    # --------------------------------------------------------------------------------------------------------- warnings
    def _warn_of_other_histories(self) -> None:
        other_mains = [folder for folder in self._all if folder.log == MAIN and folder is not self._main]
        for other in other_mains:
            if self._main.era in cluster_eras(other):
                self.warnings.append(f"era {other.era} came later, and any revocations and erasures in it are undone")
            elif self._named_era is None and not is_related(other, self._main):
                self.warnings.append(
                    f"this is era {self._main.era}. The archive has another cluster: --era {other.era}"
                )


def _choice_needed(complete: str, end: CommonEnd, logs: list[Rebuilt]) -> ConfigError:
    counts = ", ".join(f"{messages:,} of {log}" for log, messages in end.later_messages.items() if messages)
    total = sum(end.later_messages.values())
    error = ConfigError(
        f"{complete}, and cutting all logs there would drop {total:,} of the archived messages ({counts})"
    )
    agreeing = f"for logs that agree, give --until {utc_time(end.time)}"
    for log in logs:
        periods = log.folder.coverage()
        if periods and end.time < periods[0].start:  # only a base with the log's first entry reaches back so far
            agreeing += f", which works only if {log.folder.log} was not trimmed before it was first archived"
            break
    error.advice = (
        f"{agreeing}. To keep every message, give --until end: then a job may be finished although its result is"
        " missing"
    )
    return error
