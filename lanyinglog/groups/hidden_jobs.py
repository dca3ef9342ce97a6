"""Settles the open jobs that a purge, a deletion or new filters have hidden from their consumer group.

A group skips such a job when it next reads it. That may be never, if the job has failed and waits for a day, or if its
worker has died. Until then the job would hold back retention, and in an ordered group the later jobs of its key.

The state machine does not know the topics of jobs, so the leader looks them up. The group's dispatcher then drops them,
and lets a job that a worker has end first (`Reading.hide`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol

import trio

from lanyinglog.errors import Trimmed, UnknownGroup
from lanyinglog.format.deletions import MessageRef
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet, ranges_of
from lanyinglog.format.routes import overlap
from lanyinglog.format.topics import matcher, subject_of
from lanyinglog.groups.group import ActiveGroup
from lanyinglog.groups.group_reader import GroupReader
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.reader import LogReader

_PAGE_MESSAGES_MAX = 1_024
_GROUPS_AT_ONCE = 256


class HidingTerm(Protocol):
    """What `HiddenJobs` needs of `coordinator.CoordinatorTerm`."""

    budget: WorkBudget

    def active(self, name: str) -> ActiveGroup | None: ...

    async def find(self, name: str, options: Mapping[str, Any], start_seq: int | None) -> ActiveGroup: ...

    async def commit_skipped(self, name: str) -> None: ...


class HiddenJobs:
    def __init__(self, term: HidingTerm, reader: LogReader, group_reader: GroupReader) -> None:
        self._term = term
        self._reader = reader
        self._group_reader = group_reader

    async def settle_purged(self, pattern: str) -> None:
        """Settles the jobs of all groups that a purge of the filter ``pattern`` has hidden."""
        for name, group in list(self._reader.group_table.items()):
            await self._term.budget.spend(1)
            active = self._term.active(name)
            if active is None and not group.failed:
                continue
            if not any(overlap(pattern, subject_of(own)) for own in (*group.settings.filters, DEAD + name)):
                continue
            if active is not None:
                await self._term.budget.spend(active.dispatcher.size)
                active.note_purges(self._reader.purged)
            await self.settle(name, self.delivered(name))

    async def settle_deleted(self, targets: Sequence[MessageRef]) -> None:
        """Settles the jobs of all groups whose messages are among the deleted ``targets``."""
        seqs = {target.seq for target in targets}
        topics = {target.topic for target in targets}
        for number, (name, group) in enumerate(list(self._reader.group_table.items()), 1):
            if number % _GROUPS_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()
            active = self._term.active(name)
            if not group.failed and (active is None or active.is_idle):
                continue
            if not any(map(matcher((*group.settings.filters, DEAD + name)), topics)):
                continue
            await self._term.budget.spend(1 + len(seqs))
            delivered = {seq for seq in seqs if seq in group.failed}
            if active is not None and any(map(group.is_open, seqs)):
                await self._term.budget.spend(active.dispatcher.size // 8)
                delivered |= seqs.intersection(active.dispatcher.delivered)
            if delivered:
                await self.settle(name, RangeSet.of_numbers(delivered))

    def delivered(self, name: str) -> RangeSet:
        """The open jobs of a group that some worker has had. The group skips the others by itself."""
        seqs: set[int] = set()
        if name in self._reader.group_table:
            seqs.update(self._reader.group_table[name].failed)
        active = self._term.active(name)
        if active is not None:
            seqs.update(active.dispatcher.delivered)
        return RangeSet.of_numbers(seqs)

    async def settle(self, name: str, seqs: RangeSet) -> bool:
        """Settles those of ``seqs`` that are hidden from the group ``name``, and returns whether there are any. Raises
        as `LogReader.read` does.
        """
        group = self._reader.group_table.get(name)
        if group is None:
            return False
        hidden = await self._hidden_among(name, (*group.settings.filters, DEAD + name), seqs)
        if not hidden:
            return False
        with suppress(UnknownGroup):  # it has been removed meanwhile
            active = await self._term.find(name, {}, None)
            if active.dispatcher.group.settings.filters == group.settings.filters:  # newer ones may match them again
                active.hide(hidden, self._reader.purged)
                await self._term.commit_skipped(name)
        return True

    async def _hidden_among(self, name: str, filters: Sequence[str], seqs: RangeSet) -> RangeSet:
        """Those of ``seqs`` that are retained, but that a read of the group does not find."""
        reader, hidden = self._reader, RangeSet()
        seq = seqs.next_member(reader.first_seq)
        while seq is not None and seq <= reader.last_seq:
            wanted = min(seqs.next_missing(seq) - seq, _PAGE_MESSAGES_MAX)
            try:
                page = await self._group_reader.page(name, seq - 1, filters, wanted)
            except Trimmed:  # retention has passed it during the read
                seq = seqs.next_member(reader.first_seq)
                continue
            for start, stop in seqs.within(seq, page.through + 1):
                hidden.add(start, stop)
            for loaded in page.found:
                for start, stop in ranges_of(loaded.seqs):
                    hidden.remove(start, stop)
            await trio.lowlevel.checkpoint()  # reads from memory do not yield
            seq = seqs.next_member(max(page.through + 1, reader.first_seq))
        return hidden
