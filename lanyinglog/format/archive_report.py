"""The row in which the archivers of an archive say how far they are. It outlives them, so their lag stays visible."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, fields, replace

from lanyinglog.format.tables import Row

ARCHIVES_TABLE = "lanyinglog.archive"
"""A row's key is the archive's address."""
ARCHIVES_MAX = 16
"""No more have metrics."""
CAUSE_CHARACTERS_MAX = 300


@dataclass(frozen=True, slots=True)
class Schedule:
    """How often an archiver stores entries and bases, and how long it keeps them. Without ``keep_s``, everything is
    kept.
    """

    every_s: float
    base_every_s: float
    keep_s: float | None

    @property
    def report_s(self) -> float:
        """The seconds between two reports, and between two stored confirmations."""
        return min(60.0, 12 * self.every_s)

    @property
    def prune_s(self) -> float:
        return min(3_600.0, self.base_every_s)

    @property
    def lag_s_max(self) -> float:
        return 2 * (self.report_s + self.every_s)

    def task_s_max(self, task: str) -> float:
        """How long ``task`` may fail or run before it counts as stuck.

        A task may take as long as there is between two runs. Its end is known only from the next report.
        """
        return self.report_s + (self.base_every_s if task.startswith("base") else self.prune_s)

    @property
    def erasure_s(self) -> float | None:
        """How much longer than the nodes the archive may keep any data. None if it keeps everything."""
        return None if self.keep_s is None else self.keep_s + self.base_every_s + self.prune_s


@dataclass(frozen=True, slots=True)
class TaskHistory:
    """When a task last succeeded, failed and began, in ns or 0, and the cause of that failure. A retry is no new
    beginning.
    """

    succeeded_at: int = 0
    failed_at: int = 0
    cause: str = ""
    began_at: int = 0

    def began(self, at: int) -> TaskHistory:
        return replace(self, began_at=max(at, self.began_at))

    def waiting_s(self, now: float) -> float:
        """For how long the task has been failing or running. It is 0 if some archiver has done it meanwhile."""
        is_waiting = max(self.began_at, self.failed_at) > self.succeeded_at
        return now - max(self.began_at, self.succeeded_at) / 1e9 if is_waiting else 0.0

    def succeeded(self, at: int) -> TaskHistory:
        return replace(self, succeeded_at=max(at, self.succeeded_at))

    def failed(self, at: int, cause: str) -> TaskHistory:
        return self if at < self.failed_at else replace(self, failed_at=at, cause=cause[:CAUSE_CHARACTERS_MAX])


@dataclass(frozen=True, slots=True)
class ArchiveReport:
    """The state of an archive, as its archivers report it.

    ``times`` says up to when each log can be restored, in ns. For the logs ``without_base``, it says since when they
    have waited for one. An archive that only ``--once`` writes to is not ``continuous``.

    ``tasks`` are named ``pruning``, ``entries of LOG``, ``base of LOG`` and so on.
    """

    schedule: Schedule
    continuous: bool
    times: dict[str, int]
    without_base: list[str]
    problem: str | None = None
    gap: str | None = None
    gap_at: int = 0
    tasks: dict[str, TaskHistory] = field(default_factory=dict)
    version: str | None = None
    """The release of the archiver that reported last. A report that an early release has stored names none."""

    def lag_s(self, now: float) -> float:
        return max(0.0, now - min(self.times.values()) / 1e9)

    def stuck(self, now: float) -> dict[str, float]:
        """The tasks that have failed or run for too long, each with its seconds. It is empty while the archive lags,
        because this report may then be old.
        """
        if not self.continuous or self.lag_s(now) > self.schedule.lag_s_max:
            return {}
        waiting = {name: task.waiting_s(now) for name, task in self.tasks.items()}
        return {name: seconds for name, seconds in waiting.items() if seconds > self.schedule.task_s_max(name)}

    def after(self, earlier: ArchiveReport | None) -> ArchiveReport:
        """Returns this report merged with what an ``earlier`` one knows better. That may be from another archiver."""
        if earlier is None:
            return self
        shared = self.times.keys() & earlier.times.keys()
        times = {log: max(earlier.times[log], 0 if log in self.without_base else self.times[log]) for log in shared}
        leading = earlier if earlier.continuous and not self.continuous else self
        tasks = earlier.tasks | self.tasks
        for name, other in earlier.tasks.items():
            tasks[name] = (
                tasks[name].succeeded(other.succeeded_at).failed(other.failed_at, other.cause).began(other.began_at)
            )
        return replace(
            leading,
            tasks={name: task for name, task in tasks.items() if name.partition(" of ")[2] in ("", *leading.times)},
            times=leading.times | times,
            without_base=[log for log in self.without_base if log in earlier.without_base or log not in shared],
            gap=self.gap or earlier.gap,
            gap_at=self.gap_at or earlier.gap_at,
        )

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, value: bytes) -> ArchiveReport | None:
        """Reads a report from the value of its row. Returns None for a row that no archiver wrote."""
        try:
            row = json.loads(value)
            every_s, base_every_s, keep_s = (row["schedule"][field.name] for field in fields(Schedule))
            schedule = Schedule(float(every_s), float(base_every_s), None if keep_s is None else float(keep_s))
            times = {log: int(time) for log, time in row["times"].items()}
            waiting = [str(log) for log in row["without_base"]]
            report = cls(schedule, row["continuous"], times, waiting, row["problem"], row["gap"], int(row["gap_at"]))
            report.lag_s(0)
            for name, task in row.get("tasks", {}).items():
                ends = int(task["succeeded_at"]), int(task["failed_at"])
                report.tasks[name] = TaskHistory(*ends, str(task["cause"]), int(task["began_at"]))
        except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
            return None
        return replace(report, version=str(row.get("version") or "") or None)


def archive_reports(rows: Iterable[Row]) -> dict[str, ArchiveReport]:
    return {row.key: report for row in rows if (report := ArchiveReport.decode(row.value))}
