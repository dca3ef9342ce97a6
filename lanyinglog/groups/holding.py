"""Moves the groups that have ``hold`` past the messages of other topics, so that they hold only their own.

Retention stops at the first message that such a group has not settled, whatever its topic. A group with workers skips
those of other topics as it reads, but commits that late. A group without workers reads nothing. So the leader settles
them for both, once a group is in the older half of what the limits keep, or a rule of its topics. In a log without
limits and rules this costs nothing. One search serves many groups, unless it finds a job.

It also settles a failed job that is hidden (`hidden_jobs`), in case the purge or the change of filters has not. Dead
letters that expired before their group got ``hold`` are dropped, and count as missed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from typing import NamedTuple, Protocol

import structlog
import trio

from lanyinglog.errors import LanyingError
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.diagnosis import letters_missed
from lanyinglog.groups.delivery.pending_acks import AT_ONCE_MAX
from lanyinglog.groups.expiry import first_letter_seq, hides_the_same, overtaken_seq
from lanyinglog.groups.group import ActiveGroup
from lanyinglog.groups.hidden_jobs import HiddenJobs
from lanyinglog.groups.matching import first_matching
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.service import LogService
from lanyinglog.log_throttle import LogLimiter
from lanyinglog.machine.groups import Group, Settlement, in_entries
from lanyinglog.machine.purge import Purged
from lanyinglog.wire.fields import SEQ_MAX

CHECK_S = 0.5
"""It is well below `log.trimmer.HELD_S_MIN`, so that a group without messages of its own is never reported."""
_SEARCH_WORK = 32
SEARCHED_FILTERS_MAX = 256
"""Groups share a search until it has this many filters."""

_log = structlog.get_logger()


class HoldingTerm(Protocol):
    """What `HoldingGroups` needs of `coordinator.CoordinatorTerm`."""

    @property
    def hidden_jobs(self) -> HiddenJobs: ...

    def active(self, name: str) -> ActiveGroup | None: ...

    async def change(self, verb: str, name: str, *values: object) -> None: ...

    async def commit_settlements(self, settlements: Sequence[Settlement]) -> None: ...


class _FirstJob(NamedTuple):
    """The first unsettled message ``seq`` that matches a group's ``revision``."""

    revision: int
    seq: int
    purged: Purged

    def is_same(self, earlier: _FirstJob | None, filters: Sequence[str]) -> bool:
        """Whether it is the job of ``filters`` that was found ``earlier``, and that has not been hidden since."""
        if earlier is None or (earlier.revision, earlier.seq) != (self.revision, self.seq):
            return False
        if self.seq in self.purged.deleted:
            return False
        return hides_the_same(earlier.purged, self.purged, filters)


_Middles = dict[str | None, int]
"""For the filter of a rule, or None for the log's own limits: the seq before which its groups should settle all."""


class HoldingGroups:
    def __init__(self, term: HoldingTerm, service: LogService) -> None:
        self._term = term
        self._service = service
        self._reader = service.reader
        self._budget = WorkBudget()
        self._first_jobs: dict[str, _FirstJob] = {}  # so that a backlog is searched once
        self._first_failed: dict[str, _FirstJob] = {}  # the same for the oldest failed job
        self._log_limiter = LogLimiter()

    async def run(self) -> None:
        """Keeps the groups ahead of retention, until cancelled."""
        while True:
            await trio.sleep(CHECK_S)
            middles = self._middles()
            if middles:
                await self._advance_all(middles)

    def _middles(self) -> _Middles:
        """The middle of what the limits and each rule keep, for those of them that are held before it."""
        reader = self._reader
        wanted: dict[str | None, tuple[int, int]] = {}  # where it would begin, and from where it is held
        if reader.wanted_first_seq is not None:
            wanted[None] = reader.wanted_first_seq, reader.held_seq
        if reader.purged.rules and reader.holding_groups and self._service.watermarks.report.wanted_seqs:
            wanted_seqs = self._service.watermarks.report.wanted_seqs
            for topics, hold in reader.machine.rule_holds.holds().items():
                if topics in wanted_seqs:
                    wanted[topics] = wanted_seqs[topics], hold.seq
        middles: _Middles = {}
        for limit, (wanted_seq, held_seq) in wanted.items():
            middle = (wanted_seq + reader.last_seq + 1) // 2
            if held_seq < middle:
                middles[limit] = middle
        return middles

    def _groups_of(self, middles: _Middles) -> list[str]:
        """The groups that may hold one of the limits and rules in ``middles``."""
        if None in middles:
            return list(self._reader.holding_groups)
        return self._reader.machine.rule_holds.groups_of(middles.keys())

    def _middle_of(self, name: str, group: Group, middles: _Middles) -> int:
        """The seq before which a group should settle all, for the limits and rules that it holds."""
        held: set[str | None] = {None}
        if middles.keys() != held:
            held |= self._reader.machine.rule_holds.rules_of_jobs(name)
        if group.dead and group.failed:
            held |= self._reader.purged.rules.concerning((DEAD + name,))
        return max(middles.get(topics, 0) for topics in held)

    async def _advance_all(self, middles: _Middles) -> None:
        """Settles the messages of other topics for the groups that have not settled all before their middle."""
        reader, verified = self._reader, self._service.watermarks.report.verified_seqs
        for topics in verified.keys() - {None, *reader.purged.rules.filters}:
            del verified[topics]
        for topics in middles:
            verified.setdefault(topics, 0)
        self._first_jobs = {name: job for name, job in self._first_jobs.items() if name in reader.holding_groups}
        self._first_failed = {name: job for name, job in self._first_failed.items() if name in reader.holding_groups}
        unread: list[tuple[str, Group]] = []
        flushed: list[ActiveGroup] = []
        of_idle: list[Settlement] = []
        for name in self._groups_of(middles):
            await self._budget.spend(1)
            group = reader.group_table.get(name)
            if group is None:
                continue
            middle = self._middle_of(name, group, middles)
            if group.failed or group.letters:
                with self._logging_errors(name):
                    await self._drop_expired_letters(name, group)
                    await self._settle_hidden_failure(name, group, middle)
            if group.done.next_missing(reader.first_seq) >= middle:
                continue
            await self._budget.spend(4)
            active = self._term.active(name)
            if active is not None and active.is_idle:  # to wake it would cost several times as much
                skipped = RangeSet(islice(active.dispatcher.skipped, AT_ONCE_MAX))
                of_idle.append(Settlement(name, active.dispatcher.group.revision, skipped))
                continue
            if active is not None:
                active.flush_skipped()
                flushed.append(active)
            if (active is None or not active.dispatcher.members) and not self._is_at_first_job(name, group):
                unread.append((name, group))
        await self._commit([settlement for settlement in of_idle if settlement.done])
        await self._advance_unread(unread)
        skipping_seq = await self._first_skipping(flushed)
        for topics, middle in middles.items():
            verified[topics] = min(middle, skipping_seq)

    async def _first_skipping(self, flushed: Sequence[ActiveGroup]) -> int:
        """The lowest seq at which one of the ``flushed`` groups holds only until its next entry is applied."""
        lowest = SEQ_MAX
        for active in flushed:
            await self._budget.spend(1)
            seq = active.dispatcher.group.oldest_job(self._reader.first_seq)
            if active.is_skipping(seq):
                lowest = min(lowest, seq)
        return lowest

    @contextmanager
    def _logging_errors(self, name: str) -> Iterator[None]:
        """Leaves the work for a group to the next check if it fails."""
        try:
            yield
        except LanyingError as error:
            if self._log_limiter.due(trio.current_time()):
                _log.warning("group_waits", group=name, why=error.message)

    async def _drop_expired_letters(self, name: str, group: Group) -> None:
        """Drops the pending dead letters that a rule has removed. They would hold the log's own limits."""
        first_letter = first_letter_seq(self._reader, name)
        if first_letter > self._reader.first_seq and group.letters.within(self._reader.first_seq, first_letter):
            missed = letters_missed(group, first_letter)
            await self._term.commit_settlements([Settlement(name, group.revision, RangeSet(), missed=missed)])
            await self._term.change("drop", name, 0, first_letter)

    async def _settle_hidden_failure(self, name: str, group: Group, middle: int) -> None:
        """Settles the group's hidden failed jobs before ``middle``, if its oldest failed job is hidden."""
        reader = self._reader
        oldest = _FirstJob(group.revision, group.failed.first_from(reader.first_seq), reader.purged)
        if oldest.seq >= middle or oldest.is_same(self._first_failed.get(name), (*group.settings.filters, DEAD + name)):
            return
        await self._budget.spend(_SEARCH_WORK)
        if await self._term.hidden_jobs.settle(name, RangeSet.of_numbers([oldest.seq])):
            await self._term.hidden_jobs.settle(name, RangeSet.of_numbers(group.failed.within(oldest.seq, middle)))
        self._first_failed[name] = oldest._replace(purged=oldest.purged.of_runs)

    def _is_at_first_job(self, name: str, group: Group) -> bool:
        """Whether an earlier search has found that the group's first unsettled message is one of its jobs."""
        first = _FirstJob(group.revision, group.done.next_missing(self._reader.first_seq), self._reader.purged)
        return first.is_same(self._first_jobs.get(name), group.settings.filters)

    async def _advance_unread(self, groups: list[tuple[str, Group]]) -> None:
        """Moves ``groups``, which have no workers, to their first jobs."""
        groups.sort(key=lambda named: named[1].floor)  # so that those which share a search begin close together
        settlements = []
        for some in _sharing_a_search(groups):
            for name, group, jobless_seq in await self._search(some):
                with self._logging_errors(name):
                    settlements += await self._advance(name, group, jobless_seq)
        await self._commit(settlements)

    async def _commit(self, settlements: Sequence[Settlement]) -> None:
        for part in in_entries(settlements):
            await self._term.commit_settlements(part)

    async def _search(self, groups: Sequence[tuple[str, Group]]) -> list[tuple[str, Group, int]]:
        """Returns each of ``groups`` with a seq up to which it is known to have no unread job. That is the log's last
        seq for most groups without a job, and 0 for the others.
        """
        reader, last_seq = self._reader, self._reader.last_seq
        if len(groups) == 1:
            return [(name, group, 0) for name, group in groups]
        filters = tuple(dict.fromkeys(pattern for _, group in groups for pattern in group.settings.filters))
        start = min(group.done.next_missing(reader.first_seq) for _, group in groups)
        await self._budget.spend(_SEARCH_WORK + len(filters))
        with suppress(LanyingError):  # the search of a single group reports it
            if await first_matching(reader, filters, RangeSet([(start, last_seq + 1)])) is None:
                return [(name, group, last_seq) for name, group in groups]
        half = len(groups) // 2
        return [*await self._search(groups[:half]), *await self._search(groups[half:])]

    async def _advance(self, name: str, group: Group, jobless_seq: int) -> list[Settlement]:
        """Moves a group without workers. Returns the settlement if it has no dispatcher."""
        reader = self._reader
        await self._budget.spend(1 + len(group.done))
        if jobless_seq:
            skipped = RangeSet(islice(group.done.missing(reader.first_seq, jobless_seq + 1), AT_ONCE_MAX))
        else:
            skipped = await self._skipped(name, group)
        if not skipped or reader.group_table.get(name) is not group:  # a new revision may have other jobs
            return []
        active = self._term.active(name)
        if active is not None:  # its workers have died, so it reads nothing, but it still has their jobs
            if not active.dispatcher.members:
                active.hide(skipped, reader.purged)
            return []
        missed = RangeSet(skipped.within(0, overtaken_seq(reader.purged.rules, group) + 1)).count
        return [Settlement(name, group.revision, skipped, missed=missed)]

    async def _skipped(self, name: str, group: Group) -> RangeSet:
        """The unsettled messages before the first one that matches ``group``.

        Failed messages and dead letters are in ``done``, so a redrive during the search is not among them.
        """
        reader = self._reader
        purged = reader.purged
        await self._budget.spend(_SEARCH_WORK + len(group.done))
        unsettled = RangeSet(islice(group.done.missing(reader.first_seq, reader.last_seq + 1), AT_ONCE_MAX))
        seq = await first_matching(reader, group.settings.filters, unsettled)
        if seq is None:
            return unsettled
        self._first_jobs[name] = _FirstJob(group.revision, seq, purged.of_runs)
        return RangeSet(unsettled.within(0, seq))


def _sharing_a_search(groups: Sequence[tuple[str, Group]]) -> Iterator[Sequence[tuple[str, Group]]]:
    """Splits ``groups`` into parts of about `SEARCHED_FILTERS_MAX` filters."""
    start = filters = 0
    for stop, (_, group) in enumerate(groups, 1):
        filters += len(group.settings.filters)
        if filters >= SEARCHED_FILTERS_MAX or stop == len(groups):
            yield groups[start:stop]
            start, filters = stop, 0
