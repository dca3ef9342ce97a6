"""Samples each process's memory, descriptors and disk use, and judges whether they level off."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from statistics import median

from acceptance.cluster import memory_bytes
from acceptance.installation import HOSTS, NODES, PUSHER
from acceptance.production.deployment import LOGS, Deployment

SAMPLE_S = 5.0
PERIODS = 6
JUDGED_S_MIN = 20 * 60
"""In a shorter time, caches are still filling, and retention has hardly begun."""
GROWTH_MAX = 0.05
NOISE = {"memory MB": 2, "descriptors": 10, "disk MB": 4}


def medians(samples: Sequence[float]) -> list[float]:
    return [median(samples[len(samples) * at // PERIODS : len(samples) * (at + 1) // PERIODS]) for at in range(PERIODS)]


def levels_off(samples: Sequence[float], noise: float) -> bool:
    """Whether the last period is hardly above the highest of the first two thirds."""
    *earlier, _, last = medians(samples)
    return last <= max(earlier) * (1 + GROWTH_MAX) + noise


class Resources:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._samples: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
        self._began = time.monotonic()

    def sample(self) -> None:
        for name in (*HOSTS, PUSHER):
            for process, label in zip(self._deployment.family(name), (name, f"{name} {LOGS[1]}"), strict=False):
                self._samples["memory MB", label].append(memory_bytes(process.pid) / 1e6)
                self._samples["descriptors", label].append(process.num_fds())
        for name in NODES:
            with suppress(FileNotFoundError):  # the index has just deleted a file
                blocks = sum(file.stat().st_blocks for file in (self._deployment.files / name / "data").rglob("*"))
                self._samples["disk MB", name].append(blocks * 512 / 1e6)

    def judge(self) -> str:
        """Prints the medians of each period, reports what still grows, and returns the verdict."""
        seconds = time.monotonic() - self._began
        verdict = "level off" if (is_judged := seconds >= JUDGED_S_MIN) else "not judged in so short a run"
        print(f"  medians of {PERIODS} periods of {seconds / PERIODS:.0f} s")
        for (what, name), samples in sorted(self._samples.items()):
            if len(samples) >= PERIODS:
                row = "".join(f"{one:8.1f}" for one in medians(samples))
                print(f"  {what:12}{name:8}{row}", flush=True)
                if is_judged and not levels_off(samples, NOISE[what]):
                    self._deployment.report(f"growing {what} of {name}", row)
                    verdict = "still grow"
        self._deployment.say(f"resources: {verdict}")
        return verdict
