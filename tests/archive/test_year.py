"""A seeded model: two archivers run for a year against a bucket that has one trouble after another.

A step is half a day on the wall clock, and two rounds on trio's. After each trouble:

1. Every time that ``info`` offers can be extracted, and is right.
2. No time within ``--keep`` that was ever covered has been lost.
3. Pruning has kept up unless the bucket was unreachable, and so have uploads unless it was full too.
"""

from __future__ import annotations

import random
import time
from bisect import bisect
from contextlib import contextmanager
from itertools import count

import pytest
import trio
import trio.testing
from archive.memory_bucket import MemoryBucket
from support import samples
from support.archive.growth import OLD, extracted

from lanyinglog.archive import archiver, log_archiver, retrying_store
from lanyinglog.archive.catalog import all_folders
from lanyinglog.archive.layout import NS
from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable
from lanyinglog.format.archive_report import Schedule
from lanyinglog.net.address import Address

DAY = 86_400
STEP_S, KEEP_S, BASE_EVERY_S = DAY // 2, 30 * DAY, 4 * DAY
TROUBLES = ("none", "full", "refuses", "flaky", "stalls", "cold", "large ones cold", "no leader", "no archiver")


class ModelSchedule(Schedule):
    report_s = prune_s = 10


@pytest.fixture
def archive():
    return MemoryBucket()


class Year:
    def __init__(self, log, seed: int) -> None:
        self.log, self.bucket, self.random = log, log.archive, random.Random(seed)
        self.times = [1]  # of each entry
        self.trouble = "none"
        self.archivers: list[trio.CancelScope] = []
        self.promised: set[tuple[int, int]] = set()

    async def in_thread(self, call, *arguments):
        await trio.lowlevel.checkpoint()
        if self.trouble == "stalls" and self.random.random() < 0.5:
            await trio.sleep(self.random.uniform(0, 30))
            call(*arguments)  # the request took effect, and its answer is lost
            raise ArchiveUnavailable("TimedOut")
        return call(*arguments)

    async def run_archiver(self, scope: trio.CancelScope) -> None:
        context = log_archiver.ArchiveContext(self.bucket, ModelSchedule(5, BASE_EVERY_S, KEEP_S))
        whole, of_main = archiver.Archiver(context, [Address("127.0.0.1", 1)], None, ()), self.log.archiver(context)
        whole._eras, whole._running = self.log.eras, {"main/": (of_main, scope)}
        with scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(of_main.run)
                await whole._keep_pruning()

    def begin(self, trouble: str, nursery: trio.Nursery) -> None:
        chance = random.Random(self.random.random())  # its own, because the threads of an extraction draw from it too

        def refuse(verb, name):
            if trouble == "refuses":
                raise ArchiveRefused("AccessDenied")
            if trouble == "flaky" and chance.random() < 0.1:
                raise ArchiveUnavailable("SlowDown")

        self.trouble, self.log.has_leader, self.bucket.before = trouble, trouble != "no leader", refuse
        self.bucket.bytes_max = self.bucket.used() // 2 if trouble == "full" else float("inf")
        least = {"cold": 0, "large ones cold": 1_000}.get(trouble, float("inf"))
        self.bucket.is_cold = lambda size, age_s: size > least and age_s > 10 * DAY
        while self.archivers and (trouble == "no archiver" or self.random.random() < 0.4):
            self.archivers.pop(0).cancel()
        while trouble != "no archiver" and len(self.archivers) < self.random.choice((1, 2)):
            self.archivers.append(scope := trio.CancelScope())
            nursery.start_soon(self.run_archiver, scope)

    async def step(self) -> None:
        self.bucket.now += STEP_S
        if self.log.has_leader and self.random.random() < 0.6:
            self.times.append(self.bucket.now - self.random.randrange(STEP_S))
            self.log.publish(self.times[-1])
        self.log.first = max(1, bisect(self.times, self.bucket.now - 8 * DAY))  # retention
        await trio.sleep(10)

    @contextmanager
    def without(self, *attributes: str):
        troubled = vars(self.bucket).copy()
        self.bucket.heal()
        healed = {name: getattr(self.bucket, name) for name in attributes}
        vars(self.bucket).update(troubled | healed)
        yield
        vars(self.bucket).update(troubled)

    def periods(self, *healed: str) -> list[tuple[int, int]]:
        with self.without("before", *healed):
            found = [period for folder in all_folders(self.bucket) for period in folder.coverage()]
        return [(period.start // NS, period.end // NS) for period in found]

    def check(self) -> None:
        now, offered, covered = self.bucket.now, self.periods(), self.periods("is_cold")
        with self.without(*(() if self.trouble == "flaky" else ("before",))):
            for start, end in self.random.sample(offered, min(1, len(offered))):
                at = self.random.choice((start, end, self.random.randint(start, end)))
                store = retrying_store.RetryingStore(self.bucket, 60)
                store._has_answered = True
                assert extracted(self.log, at, store=store) == bisect(self.times, at)
        self.promised = {(max(start, now - KEEP_S), end) for start, end in (*self.promised, *covered)}
        for first, last in self.promised:
            assert first > last or any(start <= first and last <= end for start, end in covered), (first, last)
        if self.trouble in ("none", "cold", "large ones cold"):
            assert offered[-1][1] >= now - STEP_S
        if self.trouble in ("none", "cold", "large ones cold", "full"):
            with self.without("is_cold"):
                assert sum(base.made < (now - KEEP_S - DAY) * NS for base in all_folders(self.bucket)[0].bases) <= 1


@pytest.mark.parametrize("seed", range(samples.sample_size(2)))
def test_a_year_of_troubles(new_log, seed, monkeypatch):
    year = Year(new_log(OLD), seed)
    ticks = count()  # or two bases of one step would have one name
    monkeypatch.setattr(time, "time_ns", lambda: year.bucket.now * NS + next(ticks))
    for module in (archiver, log_archiver):
        monkeypatch.setattr(module, "in_thread", year.in_thread)
    monkeypatch.setattr(log_archiver, "random", year.random)
    monkeypatch.setattr(log_archiver, "RELIST_S", 60)
    monkeypatch.setattr(log_archiver, "BASE_RETRY_S_MAX", 10)
    monkeypatch.setattr(retrying_store, "PAUSE_S_MIN", 0)
    monkeypatch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr(trio._core._run, "_r", random.Random(seed))
    trio.run(live, year, clock=trio.testing.MockClock(autojump_threshold=0))


async def live(year: Year) -> None:
    troubles = ["none"]
    async with trio.open_nursery() as nursery:
        while year.bucket.now < 365 * DAY:
            troubles = troubles or year.random.sample(TROUBLES, len(TROUBLES))
            year.begin(troubles.pop(), nursery)
            for _ in range(year.random.randrange(10, 30)):
                await year.step()
            year.check()
        nursery.cancel_scope.cancel()
