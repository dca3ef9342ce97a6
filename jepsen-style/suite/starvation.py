"""Measures for how long the processes of a run wait for a core.

Linux counts that for each thread, as the second number of ``schedstat``. A thread that sleeps, is stopped or computes
adds nothing to it. So neither a deadlock nor an endless loop looks like a slow machine. Other systems measure nothing.

A `Meter` says afterwards whether a run was starved in a certain period. It takes samples, because the counter of a
process ends with it. ``/proc/pressure/cpu`` would need none, but it also counts the waits of other programs.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil

STARVED_SHARE = 0.25
"""Waiting for a core for this share of a period is starvation."""
PAUSED_SHARE = 0.05
"""A pause needs a smaller share, because it makes timeouts expire, whose effects last longer than the pause."""
PAUSED_S_MAX = 2.0
"""Pauses of more in total count in a period of any length, because the measurement may be a small part of it."""
PAUSE_S_MIN = 0.25
"""A sample that is less late shows only the scheduler's ordinary delay."""
SAMPLE_S = 0.25


class Thread(NamedTuple):
    """``process`` is the name of a node or an edge, or of a script."""

    process: str
    id: int


def waited_s(root_pid: int) -> dict[Thread, float]:
    """The seconds that each thread of a process and its descendants has been runnable without running."""
    root, found = psutil.Process(root_pid), {}
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.Error, OSError):  # it may end at any moment
            name = _name(process)
            for file in Path(f"/proc/{process.pid}/task").glob("*/schedstat"):
                found[Thread(name, int(file.parent.name))] = _waited_s_in(file)
    return found


def _waited_s_in(schedstat: Path) -> float:
    return int(schedstat.read_bytes().split()[1]) / 1e9


def _name(process: psutil.Process) -> str:
    script = next((Path(word).stem for word in process.cmdline() if word.endswith(".py")), process.name())
    return Path(process.cwd()).name if script == "node_launcher" else script


class Starvation(NamedTuple):
    """For how much of a period a process waited for a core, the hypervisor withheld one, and the machine was paused."""

    period_s: float
    waited_s: float = 0.0
    stolen_s: float = 0.0
    paused_s: float = 0.0

    @property
    def is_starved(self) -> bool:
        """It compares shares, so that ordinary waits do not add up to starvation in a long period."""
        if self.paused_s > min(PAUSED_SHARE * self.period_s, PAUSED_S_MAX):
            return True
        return self.waited_s + self.stolen_s > STARVED_SHARE * self.period_s

    def __str__(self) -> str:
        verdict = "starved" if self.is_starved else "not starved"
        return (
            f"{verdict}: of {self.period_s:.1f} s, {self.waited_s:.1f} s waiting for a core, "
            f"{self.stolen_s:.1f} s steal time, {self.paused_s:.1f} s paused"
        )


class Counters(NamedTuple):
    """The totals at the time ``at``. There is one wait for each process, and one steal time for each core."""

    at: float
    own_cpu_s: float
    waited_s: Mapping[int, float]
    stolen_s: Mapping[int, float]


class Family:
    """This process and its descendants. A daemon stays in it after its parent has ended."""

    def __init__(self) -> None:
        self._seen = set(psutil.pids())
        self._members = {os.getpid(), *(child.pid for child in psutil.Process().children(recursive=True))}

    def waited_s(self) -> dict[int, float]:
        """By pid. It reads only main threads, which run the event loops, so that sampling disturbs no measurement."""
        self._update_members()
        found = {}
        for pid in self._members:
            with suppress(OSError):
                found[pid] = _waited_s_in(Path(f"/proc/{pid}/schedstat"))
        return found

    def _update_members(self) -> None:
        running = set(psutil.pids())
        for pid in sorted(running - self._seen):  # parents first
            with suppress(psutil.Error):
                if psutil.Process(pid).ppid() in self._members:
                    self._members.add(pid)
        self._members &= running
        self._seen = running


def _read_counters(family: Family) -> Counters:
    stolen_s = {core: getattr(times, "steal", 0.0) for core, times in enumerate(psutil.cpu_times(percpu=True))}
    return Counters(time.monotonic(), time.process_time(), family.waited_s(), stolen_s)


class Meter:
    """The starvation of this process's `Family` over time. All times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._family = Family()
        self._counters = _read_counters(self._family)
        self._samples: list[tuple[float, Starvation]] = []
        """Each with the time of its end."""

    def sample(self) -> None:
        """Must be called every `SAMPLE_S`. A later call shows a pause, which the paused kernel cannot count itself."""
        with self._lock:
            before, after = self._counters, _read_counters(self._family)
            self._counters = after
            self._samples.append((after.at, _starvation_between(before, after)))

    def between(self, since: float, until: float) -> Starvation:
        self.sample()
        totals_s = [0.0] * len(Starvation._fields)
        for ended, sample in self._samples:
            overlap_s = min(ended, until) - max(ended - sample.period_s, since)
            if overlap_s > 0:
                for field, seconds in enumerate(sample):
                    totals_s[field] += seconds * overlap_s / sample.period_s
        return Starvation(*totals_s)


def _starvation_between(before: Counters, after: Counters) -> Starvation:
    period_s = after.at - before.at
    # A thread of this process that computes with the GIL delays a sample too, and that is not the machine's fault.
    paused_s = period_s - SAMPLE_S - (after.own_cpu_s - before.own_cpu_s)
    if paused_s < PAUSE_S_MIN:
        paused_s = 0.0
    return Starvation(
        period_s,
        waited_s=_largest_increase(before.waited_s, after.waited_s),
        stolen_s=_largest_increase(before.stolen_s, after.stolen_s),
        paused_s=paused_s,
    )


def _largest_increase(before: Mapping[int, float], after: Mapping[int, float]) -> float:
    return max((after[key] - before[key] for key in before.keys() & after.keys()), default=0.0)


@contextmanager
def measuring() -> Iterator[Meter]:
    """A meter that a thread samples until the block ends."""
    meter = Meter()
    ended = threading.Event()

    def keep_sampling() -> None:
        while not ended.wait(SAMPLE_S):
            meter.sample()

    sampler = threading.Thread(target=keep_sampling, daemon=True)
    sampler.start()
    try:
        yield meter
    finally:
        ended.set()
        sampler.join()
