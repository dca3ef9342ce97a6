"""Moves the groups that have ``hold`` past the messages of other topics, so that they hold only their own.

Retention stops at the first message that such a group has not settled, whatever its topic. A group with workers skips
those of other topics as it reads, but commits that late. A group without workers reads nothing. So the leader settles
them for both, once a group is in the older half of what the limits keep. In a log without limits this costs nothing.

It also settles a failed job that is hidden (`hidden_jobs`), in case the purge or the change of filters has not.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple, Protocol

import structlog
import trio

from lanyinglog.errors import LanyingError
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.pending_acks import AT_ONCE_MAX
from lanyinglog.groups.group import ActiveGroup
from lanyinglog.groups.hidden_jobs import HiddenJobs
from lanyinglog.groups.matching import first_matching
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.reader import LogReader
from lanyinglog.log_throttle import LogLimiter
from lanyinglog.machine.groups import Group, Settlement, in_entries
from lanyinglog.machine.purge import Purged

CHECK_S = 0.5
"""It is well below `log.trimmer.HELD_S_MIN`, so that a group without messages of its own is never reported."""
_SEARCH_WORK = 32

_log = structlog.get_logger()


class HoldingTerm(Protocol):
    """What `HoldingGroups` needs of `coordinator.CoordinatorTerm`."""

    hidden_jobs: HiddenJobs

    def active(self, name: str) -> ActiveGroup | None: ...

    async def commit_settlements(self, settlements: Sequence[Settlement]) -> None: ...


class _FirstJob(NamedTuple):
    """The first unsettled message ``seq`` that matches a group's ``revision``."""

    revision: int
    seq: int
    purged: Purged


class HoldingGroups:
    def __init__(self, term: HoldingTerm, reader: LogReader) -> None:
        self._term = term
        self._reader = reader
        self._budget = WorkBudget()
        self._first_jobs: dict[str, _FirstJob] = {}  # so that a backlog is searched once
        self._first_failed: dict[str, _FirstJob] = {}  # the same for the oldest failed job
        self._log_limiter = LogLimiter()

    async def run(self) -> None:
        """Keeps the groups ahead of retention, until cancelled."""
        while True:
            await trio.sleep(CHECK_S)
            wanted_seq = self._reader.wanted_first_seq
            if wanted_seq is None:
                continue
            middle = (wanted_seq + self._reader.last_seq + 1) // 2
            if self._reader.held_seq < middle:
                await self._advance_all(middle)

    async def _advance_all(self, middle: int) -> None:
        """Settles the messages of other topics for the groups that have not settled all before ``middle``."""
        reader = self._reader
        self._first_jobs = {name: job for name, job in self._first_jobs.items() if name in reader.holding_groups}
        self._first_failed = {name: job for name, job in self._first_failed.items() if name in reader.holding_groups}
        settlements = []
        for name in list(reader.holding_groups):
            await self._budget.spend(1)
            try:
                await self._settle_hidden_failure(name, middle)
                settlement = await self._advance(name, middle)
            except LanyingError as error:
                if self._log_limiter.due(trio.current_time()):
                    _log.warning("group_waits", group=name, why=error.message)
                continue
            if settlement is not None:
                settlements.append(settlement)
        for some in in_entries(settlements):
            await self._term.commit_settlements(some)

    async def _settle_hidden_failure(self, name: str, middle: int) -> None:
        """Settles the group's hidden failed jobs before ``middle``, if its oldest failed job is hidden."""
        reader = self._reader
        group = reader.group_table.get(name)
        if group is None:
            return
        oldest = _FirstJob(group.revision, group.failed.first_from(reader.first_seq), reader.purged)
        if oldest.seq >= middle or self._first_failed.get(name) == oldest:
            return
        await self._budget.spend(_SEARCH_WORK)
        if await self._term.hidden_jobs.settle(name, RangeSet.of_numbers([oldest.seq])):
            await self._term.hidden_jobs.settle(name, RangeSet.of_numbers(group.failed.within(oldest.seq, middle)))
        self._first_failed[name] = oldest

    async def _advance(self, name: str, middle: int) -> Settlement | None:
        """Moves a group that has not settled all before ``middle``. Returns the settlement if it has no dispatcher."""
        group = self._reader.group_table.get(name)
        if group is None or group.done.next_missing(self._reader.first_seq) >= middle:
            return None
        active = self._term.active(name)
        if active is not None:
            active.flush_skipped()
            if active.dispatcher.members:
                return None
        skipped = await self._skipped(name, group)
        if not skipped:
            return None
        if active is None:
            return Settlement(name, group.revision, skipped)
        if not active.is_over:  # its workers have died, so it reads nothing, but it still has their jobs
            active.hide(skipped)
        return None

    async def _skipped(self, name: str, group: Group) -> RangeSet:
        """The unsettled messages before the first one that matches ``group``.

        Failed messages and dead letters are in ``done``, so a redrive during the search is not among them.
        """
        reader = self._reader
        purged = reader.purged
        if self._first_jobs.get(name) == (group.revision, group.done.next_missing(reader.first_seq), purged):
            return RangeSet()
        await self._budget.spend(_SEARCH_WORK + len(group.done))
        unsettled = RangeSet(islice(group.done.missing(reader.first_seq, reader.last_seq + 1), AT_ONCE_MAX))
        seq = await first_matching(reader, group.settings.filters, unsettled)
        if seq is None:
            return unsettled
        self._first_jobs[name] = _FirstJob(group.revision, seq, purged)
        return RangeSet(unsettled.within(0, seq))
