"""Writes a log's transactions in a thread. While the disk is fast, the event loop waits inline for small ones.

A completion callback costs two passes of trio's loop. Meanwhile the loop would have little to do, because new batches
have to wait for the disk anyway.

But a slow disk (spinning, networked or stalling) must not block heartbeats, reads and subscribers. So the loop waits
only if none of the last writes was slow and one was as fast as on a local SSD, and for at most `INLINE_S_MAX`. It never
syncs in its own thread: if that hung, the node could neither send its clients elsewhere nor say what is wrong.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue

import trio

from lanyinglog.store.types import Writes

AT_ONCE_BYTES_MAX = 4 << 10
"""The most command bytes in an inline write. Larger writes come from several producers, which the loop can serve while
the disk is busy. With 500 producers, 64 KiB here costs 14 % of the throughput.
"""
AT_ONCE_ROWS_MAX = 32
"""The most checkpoint rows, records and postings in an inline write, together. Under load a checkpoint has more. It
also flushes the WAL into LMDB, so it would block the loop and be mistaken for a slow disk.
"""
QUICK_S = 0.010
"""A write that takes longer is slow."""
INLINE_S_MAX = 2 * QUICK_S
"""The longest that the event loop waits for a write."""
QUICK_WRITES_MIN = 16
"""This many small writes in a row must be fast before one is made inline."""
FASTEST_S_MAX = 0.001
"""The fastest of them must take no longer. It shows the disk's own time, while others include waits for the GIL."""
WRITE_BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)
"""The bounds of the histogram of all writes."""


class DiskWriter:
    """Makes one transaction at a time with ``write``. ``clock`` is monotonic, in seconds."""

    def __init__(self, write: Callable[[Writes], None], *, clock: Callable[[], float] = time.perf_counter) -> None:
        self._write = write
        self._clock = clock
        self._recent_s = deque([math.inf], QUICK_WRITES_MIN)  # the times of the last small writes
        self._is_disk_fast = False
        self._outcomes = SimpleQueue[BaseException | None]()  # of the one inline write
        self._is_late = self._has_returned = False
        self._sampled = time.monotonic(), time.process_time()

    def write_at_once(self, writes: Writes) -> bool:
        """Writes inline if that is likely to be fast, and raises if the write fails. Returns whether it is complete.
        If not, call `begin` with the same ``writes``.
        """
        if not self._is_disk_fast or not is_small(writes):
            return False
        _in_thread(partial(_error_of, self._write_small, writes), self._outcomes.put)
        try:
            error = self._outcomes.get(timeout=INLINE_S_MAX)
        except Empty:
            self._is_late = True
            return False
        if error is not None:
            raise error
        return True

    def begin(self, writes: Writes, ended: Callable[[BaseException | None], None]) -> None:
        """Starts a write, unless `write_at_once` has. On completion, ``ended`` is called once in the event loop, with
        None or the error. It runs outside any task, and must not raise.
        """
        token = trio.lowlevel.current_trio_token()
        write = self._write_small if is_small(writes) else self._write

        def report(error: BaseException | None) -> None:
            self._has_returned = True
            with suppress(trio.RunFinishedError):  # the event loop has ended
                token.run_sync_soon(end, error)

        def end(error: BaseException | None) -> None:
            self._has_returned = False
            ended(error)

        is_late, self._is_late = self._is_late, False
        _in_thread(self._outcomes.get if is_late else partial(_error_of, write, writes), report)

    def has_returned(self) -> bool:
        """Whether a write has ended, and its callback waits for the event loop."""
        return self._has_returned

    def idle_share(self) -> float:
        """The share of time since the last call in which this process used no CPU."""
        (then, cpu_then), now, cpu = self._sampled, time.monotonic(), time.process_time()
        self._sampled = now, cpu
        return 1 - (cpu - cpu_then) / (now - then) if cpu - cpu_then < now - then else 0.0

    def _write_small(self, writes: Writes) -> None:
        """Makes a small write and times it. Only small writes predict how long the next small one takes."""
        began = self._clock()
        self._write(writes)
        self._recent_s.append(self._clock() - began)
        self._is_disk_fast = max(self._recent_s) <= QUICK_S and min(self._recent_s) <= FASTEST_S_MAX


def _error_of(write: Callable[[Writes], None], writes: Writes) -> BaseException | None:
    try:
        write(writes)
    except BaseException as error:
        return error
    return None


def _in_thread(work: Callable[[], BaseException | None], report: Callable[[BaseException | None], None]) -> None:
    # `to_thread.run_sync` has a limiter, a context and a cancel scope, which cost 10 % of a small write. Naming the
    # thread would take two system calls.
    trio.lowlevel.start_thread_soon(work, lambda result: report(result.unwrap()))


def is_small(writes: Writes) -> bool:
    """Whether these are only a few entries, and perhaps a small checkpoint."""
    if writes.trim is not None or writes.repairs or writes.stage is not None or writes.install is not None:
        return False
    if writes.changes_blocks:
        return False
    checkpoint = writes.checkpoint
    if checkpoint is not None:
        rows = len(checkpoint.rows) + len(checkpoint.records) + len(checkpoint.postings)
        if rows > AT_ONCE_ROWS_MAX:
            return False
    return sum([len(entry.command) for entry in writes.entries]) <= AT_ONCE_BYTES_MAX
