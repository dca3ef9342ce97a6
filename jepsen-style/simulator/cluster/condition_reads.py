"""Stands in for `log.conditions.reads` in runs without trio.

The disk is read at some moment between the start and the end of a read, as by a thread. The log goes on meanwhile.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from unittest import mock

from lanyinglog.errors import Busy, CorruptEntry, LanyingError, Trimmed
from lanyinglog.format.tables import RowPage
from lanyinglog.log import stored_reads
from lanyinglog.log.conditions.gate import WaitingBatch
from lanyinglog.log.core import LogCore
from lanyinglog.log.page import PageBuilder
from lanyinglog.log.stored_reads import History
from lanyinglog.log.tables.applied import GetQuery, StoredRows
from lanyinglog.machine.tables import TableChanges
from simulator.cluster.node import Node

_WORK_MAX = stored_reads.WORK_MAX


def _enough_work(node: Node) -> AbstractContextManager[object]:
    """Gives a read the product's own limit after healing. With a tiny one, each purged run takes a read of its own, and
    on a slow disk the batches would time out for ever."""
    if node.env.healed and node.env.plan.purges:
        return mock.patch.object(stored_reads, "WORK_MAX", _WORK_MAX)
    return nullcontext()


class ConditionReads:
    """The reads of one process of ``node``, one at a time."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._is_busy = False

    def wake(self) -> None:
        """The gate wants a read."""
        if not self._is_busy:
            self._is_busy = True
            self._node.post(0.0, self._begin)

    def _delay_s(self) -> float:
        plan, rng = self._node.env.plan, self._node.env.rng
        return rng.uniform(*plan.disk_s) + rng.choice((0, 0, 2)) * plan.link_s[1]  # some outlast a commit

    def _begin(self) -> None:
        core = self._node.core
        if (one := core.gate.next_read()) is None:
            self._is_busy = False
            return
        self._node.env.count("read for a condition")
        self._node.post(self._delay_s(), self._read, core, one, core.applier.tables.unwritten)

    def _read(self, core: LogCore, one: WaitingBatch, since: TableChanges) -> None:
        node = self._node
        if node.installing or core is not node.core:
            self._end(core, one, Busy("this node installs a snapshot"))
        elif isinstance(query := one.read, GetQuery):
            node.post(self._delay_s(), self._overlay, core, one, query, query.read(node.store), since)
        elif one.read is not None:
            node.post(self._delay_s(), self._end, core, one, self._continue_page(core, one.read))

    def _continue_page(self, core: LogCore, page: PageBuilder) -> LanyingError | None:
        node, tail = self._node, core.applier.tail
        if page.through + 1 < core.applier.trimmer.first_seq:
            return Trimmed(f"message {page.through + 1} was removed")
        try:
            if tail.holds(page.through + 1):
                tail.read(page)
            else:
                with _enough_work(node):
                    History(node.store, node.index).read(page, in_memory=tail.first_seq)
        except CorruptEntry as damage:
            if not core.want_repair(damage) and not node.disk.has_damaged_blocks:
                raise
            return Busy("a damaged entry is being repaired")
        return None

    def _overlay(
        self, core: LogCore, one: WaitingBatch, query: GetQuery, stored: StoredRows, since: TableChanges
    ) -> None:
        self._end(core, one, core.applier.tables.overlay(query, stored, since))

    def _end(self, core: LogCore, one: WaitingBatch, result: RowPage | LanyingError | None) -> None:
        core.gate.has_read(one, result)
        self._node.wake()
        self._begin()
