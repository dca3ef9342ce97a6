"""Checksums of the state as of one entry, by which `doctor` finds a difference whose cause retention has removed.

They cover the last seq, the rows of tables, the consumer groups, the producers, the retention rules, and a sample of
the compacted messages (`log.message_sample`). Those depend only on the applied entries: not on a node's checkpoints,
trims, snapshots or release. So a release may encode one of these rows differently only from a new feature level on.

When the entry has been applied, the node begins a read transaction, and copies the changes that the disk may lack. It
then reads in short slices, while the log goes on. Nothing is written.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from itertools import chain

import trio

from lanyinglog.errors import Busy, CorruptEntry, StoreError
from lanyinglog.format.batch import crc32c
from lanyinglog.format.comparison import STATE_READ_S_MAX, StateChecksum
from lanyinglog.log.applier import Applier
from lanyinglog.log.disk_reads import DiskReads
from lanyinglog.log.driver import Driver
from lanyinglog.log.message_sample import MessageSample
from lanyinglog.machine.parts import GROUPS_PART, PRODUCERS_PART
from lanyinglog.store.lmdb_tables import Tables
from lanyinglog.store.row_sums import partial_sums
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.table_rows import ROWS_FROM

APPLY_WAIT_S = 1.5
"""How long a request waits for its entry."""
REQUESTS_MAX = 4
SLICE_STEPS_MAX = 32
CPU_SHARE = 0.04
"""The share of the time that reading may take, unless the log is idle."""
_PREFIXES = {"rows": ROWS_FROM, "groups": GROUPS_PART, "producers": PRODUCERS_PART}
_MODULUS = 1 << 48  # for JSON


def is_replaced(applier: Applier, store: StoredLog) -> bool:
    """Whether a snapshot has replaced the rows of ``applier``, which applies entries until it learns of that write."""
    return store.installing() or store.applied() > applier.machine.applied


class StateScan:
    """Computes the checksums of the state that ``applier`` has now, in slices. ``tables`` is a `StoredLog.long_read`
    that has just begun. It raises `Busy` while the node catches up, or if a message is damaged.
    """

    def __init__(self, applier: Applier, tables: Tables) -> None:
        machine = applier.machine
        changes = dict(applier.rows_being_written)
        changes.update(machine.table_changes.as_rows())
        changes.update((GROUPS_PART + key, row) for key, row in machine.groups.changes().items())
        changes.update((PRODUCERS_PART + key, row) for key, row in machine.producers.changes().items())
        self.applier = applier
        sample = MessageSample(applier, tables)
        if not sample.is_complete:
            raise Busy("this node is catching up with the log")
        self._steps = chain(_steps(tables, changes), (("compacted", number) for number in sample.checksums()))
        self._applied, self._last_seq = machine.applied, machine.last_seq
        self._sums = dict.fromkeys((*_PREFIXES, "compacted"), 0)
        if machine.rules.rules:  # without any, the checksum is 0, as at a node that knows no rules
            self._sums["rules"] = crc32c(machine.rules.encode())
        self.result: StateChecksum | None = None
        self.slice_cpu_s = 0.0

    def read_slice(self, is_late: Callable[[], bool] = lambda: False) -> None:
        """Adds the next slice of rows to the checksums, and sets `result` after the last. Call it until then, from any
        thread.
        """
        began = time.thread_time()
        try:
            self._add_slice(is_late)
        except CorruptEntry as damage:
            # A retry after a repair would find the steps ended, and this transaction still shows the damage.
            raise Busy(f"this node can't read its log: {damage.message}") from damage
        self.slice_cpu_s = time.thread_time() - began

    def _add_slice(self, is_late: Callable[[], bool]) -> None:
        for count, (part, number) in enumerate(self._steps, start=1):
            self._sums[part] = (self._sums[part] + number) % _MODULUS
            if count == SLICE_STEPS_MAX or is_late():
                return
        self.result = StateChecksum(self._applied, self._last_seq, **self._sums)


def _steps(tables: Tables, changes: dict[bytes, bytes | None]) -> Iterator[tuple[str, int]]:
    for part, prefix in _PREFIXES.items():
        for number in partial_sums(tables, prefix, changes):
            yield part, number


class StateChecksums:
    """Answers the requests for checksums of one log's state."""

    def __init__(self, driver: Driver, store: StoredLog, disk: DiskReads) -> None:
        self._driver, self._store, self._disk = driver, store, disk
        self._requests = trio.CapacityLimiter(REQUESTS_MAX)
        self._slicing = trio.Lock()  # so that several requests slow the node no more than one

    async def at(self, index: int) -> StateChecksum:
        """The checksums of the state as of entry ``index``. If the node has passed that entry, or does not reach it
        soon, the result has only ``applied``. Raises `Busy`.
        """
        if not self._requests.available_tokens:
            raise Busy(f"this node is comparing its state for {REQUESTS_MAX} other clients")
        async with self._requests:
            with ExitStack() as stack, trio.move_on_after(STATE_READ_S_MAX):
                scan = await self._begin(index, stack)
                if scan is not None:
                    return await self._read(scan)
                applied = self._driver.core.applier.machine.applied
                if applied == index:
                    raise Busy("this node could not begin to read its state")
                return StateChecksum(applied)
        raise Busy(f"reading the state has taken this node more than {STATE_READ_S_MAX:g} s")

    async def _begin(self, index: int, stack: ExitStack) -> StateScan | None:
        self._disk.check_available()
        applier = self._driver.core.applier
        scan = None
        reached = trio.Event()

        def observe() -> None:
            nonlocal scan
            if applier.machine.applied == index:
                with suppress(Busy, CorruptEntry, StoreError):  # `at` reports it; here it would stop the node
                    scan = StateScan(applier, stack.enter_context(self._store.long_read()))
            if applier.machine.applied >= index:
                reached.set()

        observe()
        applier.observers.append(observe)
        try:
            with trio.move_on_after(APPLY_WAIT_S):
                await reached.wait()
        finally:
            applier.observers.remove(observe)
        return scan

    async def _read(self, scan: StateScan) -> StateChecksum:
        had_capacity = self._store.has_capacity()
        machine = scan.applier.machine
        first_applied = machine.applied
        while scan.result is None:
            if had_capacity and not self._store.has_capacity():  # ending the read may free pages for publishes
                raise Busy("this node's disk became full during the comparison")
            async with self._slicing:
                began = trio.current_time()
                await self._disk.run_sliced(scan.read_slice, self._disk.check_available)
                if machine.applied > first_applied:
                    await trio.sleep_until(began + scan.slice_cpu_s / CPU_SHARE)
        if is_replaced(scan.applier, self._store):
            raise Busy("this node has received a snapshot during the comparison")
        return scan.result
