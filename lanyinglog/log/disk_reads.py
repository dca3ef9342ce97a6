"""Runs reads of a log's disk so that they neither block nor starve the event loop.

Each read is short, and while messages are being published, reads together get at most half of the time.

A read that may wait for the disk runs in a worker thread. But a thread competes for the interpreter's lock, which the
event loop needs again after each of its system calls: beside 200 inboxes a second, a publish takes five times as long.
So while the kernel serves all reads from its cache, those of history run in the event loop, one in each pass and with a
deadline. The first one that has to wait for the disk sends them back to the threads. `DiskReads.run_now` lets such a
read skip the task and its passes, until such reads are `INLINE_S` ahead of all other work in the present pass.

During a read the log may be trimmed, or replaced by a snapshot. Entries that are missing for that reason are not
corruption. A read that meets real damage has it repaired, and starts over.
"""

from __future__ import annotations

import math
import resource
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple, TypeVar

import trio

from lanyinglog.errors import Busy, CorruptEntry, StoreError
from lanyinglog.log.driver import Driver
from lanyinglog.log.topic_index.segment import SegmentDamaged
from lanyinglog.log.topic_index.time_slices import Steps, advance

THREADS_MAX = 4
"""More would only make the disk seek."""
PAUSE_S_MIN = 0.002
"""Shorter pauses are added up, because a timer is no more precise."""
BUSY_S = 0.1
"""For this long after the log was seen to grow, reads pause."""
INLINE_S = 0.002
"""A read in the event loop ends with the first entry or segment after this time."""
AT_ONCE_S_MIN = 0.0001
"""A read in the caller's step counts as at least this long, so that a pass has a bounded number with any clock."""
THREADED_SHARE = 20
THREADED_S_MIN = 0.1
"""After a read from the disk itself, reads use threads for this many times its duration, and at least this long."""
REPAIR_S_MAX = 2.0
"""How long a reader waits for a damaged entry to be repaired."""
ATTEMPTS_MAX = 64

T = TypeVar("T")


class ThreadUsage(NamedTuple):
    """What a thread has used so far. ``disk_reads`` is None where the kernel does not count them by thread."""

    cpu_s: float
    disk_reads: int | None


def thread_usage() -> ThreadUsage:
    if not hasattr(resource, "RUSAGE_THREAD"):
        return ThreadUsage(time.thread_time(), None)
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    return ThreadUsage(time.thread_time(), usage.ru_majflt + usage.ru_inblock)


class DiskReads:
    """The reads of the log that ``driver`` runs. ``usage`` is `thread_usage`, or a stand-in."""

    def __init__(self, driver: Driver, usage: Callable[[], ThreadUsage]) -> None:
        self._driver = driver
        self._usage = usage
        self._inline = trio.Lock()
        self._inline_from = math.inf  # until a read in a thread has found all in the cache
        self._at_once_s = 0.0  # how much longer `run_now` has kept the event loop than all else has
        self._at_once_until = 0.0
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self._seen_seq = driver.core.applier.tail.last_seq
        self._busy_until = self._resume_at = self._threaded_until = 0.0

    def check_available(self) -> None:
        """Raises `Busy` while the store can't be read."""
        if self._driver.loop.installing:
            raise Busy("this node is installing a snapshot of the log")

    async def run(self, read: Callable[[], T], check: Callable[[], None]) -> T:
        """Runs ``read`` in a thread, and returns its result. It is called again if a trim or a repair came between.
        ``check`` raises if the result would be invalid now. Raises `CorruptEntry` and `Busy`.
        """
        return await self._retrying(partial(self.in_thread, read), check)

    async def run_sliced(self, read: Callable[[Callable[[], bool]], None], check: Callable[[], None]) -> None:
        """Runs a read that can end early: in the event loop while the kernel's cache serves all reads, and otherwise in
        a thread. Its argument tells it whether it should end. Retries and errors are as in `run`.
        """

        async def attempt() -> None:
            if trio.current_time() >= self._inline_from:
                async with self._inline:
                    await self._pause()
                    check()
                    if (began := trio.current_time()) >= self._inline_from:
                        self._run_inline(read, began)
                        return
            await self.in_thread(partial(read, lambda: False))

        await self._retrying(attempt, check)

    def run_now(self, read: Callable[[Callable[[], bool]], None]) -> bool:
        """Runs a read that can end early at once, in the caller's step. Returns False if it failed, or would have to
        wait for a thread, a pause or its turn. The caller then starts over with `run_sliced`.
        """
        began = trio.current_time()
        if began < self._inline_from or self._resume_at - began >= PAUSE_S_MIN:
            return False
        if self._at_once_s >= INLINE_S or self._inline.locked():
            return False
        try:
            self._run_inline(read, began)
        except (KeyError, SegmentDamaged, CorruptEntry, StoreError):
            return False
        finally:
            ahead_s = max(0.0, self._at_once_s - (began - self._at_once_until))
            self._at_once_until = trio.current_time()
            self._at_once_s = ahead_s + max(self._at_once_until - began, AT_ONCE_S_MIN)
            if self._at_once_s >= INLINE_S:
                trio.lowlevel.spawn_system_task(self._end_pass)
        return True

    async def _end_pass(self) -> None:
        self._at_once_s = 0.0

    def _run_inline(self, read: Callable[[Callable[[], bool]], None], began: float) -> None:
        now, late_at = trio.lowlevel.current_clock().current_time, began + INLINE_S
        self._account(began, *self._timed(partial(read, lambda: now() >= late_at)))

    async def run_steps(self, begin: Callable[[], Steps[T]]) -> T:
        """Runs the steps that ``begin`` returns in threads, a slice at a time, and returns their result. Other reads
        run between the slices. Retries and errors are as in `run`.
        """

        async def attempt() -> T:
            steps = begin()
            while (result := await self.in_thread(partial(advance, steps))) is None:
                self.check_available()
            return result[0]

        self.check_available()
        return await self._retrying(attempt, self.check_available)

    async def _retrying(self, attempt: Callable[[], Awaitable[T]], check: Callable[[], None]) -> T:
        for _ in range(ATTEMPTS_MAX):
            try:
                found = await attempt()
            except (KeyError, SegmentDamaged):
                check()
            except CorruptEntry as error:
                check()
                if not await self._repair(error):
                    raise
            else:
                check()
                return found
        raise Busy("this node is repairing its log; try another node")

    async def _repair(self, damage: CorruptEntry) -> bool:
        """Repairs a damaged entry from another node. Returns whether it is readable within `REPAIR_S_MAX`."""
        core = self._driver.core
        if not core.want_repair(damage):
            return False
        self._driver.wake()
        with trio.move_on_after(REPAIR_S_MAX):
            while core.is_repairing(damage):
                await self._driver.wait_turn()
            return True
        return False

    async def in_thread(self, read: Callable[[], T]) -> T:
        """Calls ``read`` once in a worker thread, and returns its result. Callers are served in the order of their
        calls.
        """
        async with self._threads:
            await self._pause()
            began = trio.current_time()
            timed = await trio.to_thread.run_sync(self._timed, read)
        return self._account(began, *timed)

    async def _pause(self) -> None:
        if self._resume_at - trio.current_time() >= PAUSE_S_MIN:
            await trio.sleep_until(self._resume_at)

    def _timed(self, read: Callable[[], T]) -> tuple[T, float, bool]:
        """The result of ``read``, its CPU time, and whether it may have waited for the disk."""
        before = self._usage()
        result = read()
        after = self._usage()
        return result, after.cpu_s - before.cpu_s, after.disk_reads is None or after.disk_reads != before.disk_reads

    def _account(self, began: float, result: T, cpu_s: float, has_waited: bool) -> T:
        if has_waited:
            self._inline_from, now = math.inf, trio.current_time()
            self._threaded_until = max(self._threaded_until, now + max(THREADED_S_MIN, THREADED_SHARE * (now - began)))
        else:
            self._inline_from = self._threaded_until
        if (last_seq := self._driver.core.applier.tail.last_seq) != self._seen_seq:
            self._seen_seq, self._busy_until = last_seq, began + BUSY_S
        if began < self._busy_until:
            self._resume_at = max(self._resume_at, began) + 2 * cpu_s
        return result
