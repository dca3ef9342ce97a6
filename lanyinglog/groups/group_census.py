"""Counts the backlog of every consumer group of a log, for the metrics. Only the leader does, and only when asked.

A log may have 200,000 groups, so three things are bounded:

1. A census runs in a task of its own, in small steps, and takes at most `TIME_SHARE` of the leader's time.
2. A scrape waits `WAIT_S_MAX` for it, and otherwise gets the previous one.
3. It names `NAMED_MAX` groups, first those that need attention, and adds up the others. The groups of end users
   have a sum of their own, which no alert reads.

The age of a backlog takes a read of the log. Each census searches for `SEARCH_S`, or for as long as the last count
took, and the next one continues with the following group.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import trio

from lanyinglog.errors import NotLeader
from lanyinglog.groups.backlog_age import BacklogAge
from lanyinglog.groups.backlog_count import BacklogCount
from lanyinglog.groups.coordinator import CoordinatorTerm, GroupCoordinator, stored_size
from lanyinglog.groups.delivery.blocking_job import blocking_job
from lanyinglog.groups.delivery.diagnosis import GroupCounts, counts_of, why_failing, why_stuck
from lanyinglog.groups.expiry import retained_of
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.reader import LogReader
from lanyinglog.machine.groups import names_after

NAMED_MAX = 1_000
OTHERS = "*"
"""The name of the row that adds up the remaining groups. No group can have it."""
END_USERS = "*users"
"""The name of the row that adds up the groups which end users have created."""
TIME_SHARE = 0.05
SEARCH_S = 0.25
WAIT_S_MAX = 0.3
"""How long a scrape waits for a new census. The process of another log has 1 s to answer its node
(`process.child_calls`), and must render the result too."""
_PAGE = 500
_POLL_S = 0.01


class CensusRow(NamedTuple):
    """The numbers of one group, or the sums of several, in a census.

    ``oldest_s`` is the age of the oldest unsettled message: 0 if there is none, and None if that is not known.
    """

    group: str
    counts: GroupCounts
    oldest_s: float | None
    stuck: int = 0
    failures: int = 0
    """The attempts that have failed since this node began to lead."""
    dead_lettered: int = 0
    blocked_by: int = 0
    """The seq of its `blocking_job`, or 0."""


class Census(NamedTuple):
    """The rows of one count of all groups, and the number of groups. ``began`` is a time of trio's clock."""

    rows: Sequence[CensusRow]
    groups: int
    began: float


class GroupCensus:
    def __init__(
        self, reader: LogReader, coordinator: GroupCoordinator, is_end_user: Callable[[str], bool] = lambda _: False
    ) -> None:
        self._is_end_user = is_end_user
        self._reader, self._coordinator = reader, coordinator
        self._ages, self._backlogs = BacklogAge(reader), BacklogCount(reader)
        self._budget = WorkBudget()
        self._searched: str | None = None  # the last group whose age was searched
        self._newest: tuple[CoordinatorTerm, Census] | None = None
        self._wanted, self._taken = trio.Event(), trio.Event()
        self._count_s = self._rests_until = 0.0

    async def newest(self) -> Census | None:
        """The newest census. None unless this node surely leads, so that no two nodes report a group."""
        found = None
        with trio.move_on_after(WAIT_S_MAX):
            if trio.current_time() + WAIT_S_MAX / 2 >= self._rests_until:
                self._wanted.set()
                await self._taken.wait()
        with trio.move_on_after(WAIT_S_MAX / 2):  # after a stall, the next heartbeat renews the lease
            while found is None and self._newest is not None and self._newest[0].lease.lasts:
                if self._newest[0].lease.is_sure(trio.current_time()):
                    found = self._newest[1]
                else:
                    await trio.sleep(_POLL_S)
        return found

    async def run(self) -> None:
        while True:
            await self._wanted.wait()
            await trio.sleep_until(self._rests_until)
            with suppress(NotLeader):
                term = await self._coordinator.term()
                began = trio.current_time()
                ages, searched = await self._search_ages(term), trio.current_time()
                self._newest = term, await self._count(term, ages, began)
                self._count_s = trio.current_time() - searched
                self._rests_until = began + (trio.current_time() - began) / TIME_SHARE
            if self._newest is not None and not self._newest[0].lease.lasts:
                self._newest = None
            self._taken.set()
            self._wanted, self._taken = trio.Event(), trio.Event()

    def _pages(self, after: str | None = None) -> Iterator[list[str]]:
        """Yields the groups' names in pages. Groups may come and go between two pages."""
        while names := names_after(self._reader.group_table, after, _PAGE):
            yield names
            after = names[-1]

    async def _search_ages(self, term: CoordinatorTerm) -> dict[str, float]:
        """Searches the ages of backlogs for a limited time, and returns those that it has found, by group.

        Those of busy groups are only known now: their messages are soon settled.
        """
        ages = {}
        with trio.move_on_after(max(SEARCH_S, self._count_s)):  # subscribers may keep all disk readers busy
            for names in self._pages(self._searched):
                for name in names:
                    await self._budget.spend(2)
                    self._searched = name
                    if name in self._reader.group_table and self._needs_search(term, name):
                        since = await self._ages.since(name)
                        if since is not None or not self._ages.at_most(name):
                            ages[name] = 0.0 if since is None else _age_s(since)
                        await trio.lowlevel.checkpoint()  # reads from memory do not yield
                    if name in self._reader.group_table and self._ages.known(name) is not None:
                        await self._backlogs.count(name, term.dispatcher(name))
            self._searched = None
        return ages

    def _needs_search(self, term: CoordinatorTerm, name: str) -> bool:
        active = term.active(name)
        if active is not None and active.is_idle:
            return False
        return self._ages.at_most(name) > 0 and self._ages.known(name) is None

    async def _count(self, term: CoordinatorTerm, ages: Mapping[str, float], began: float) -> Census:
        named: list[CensusRow] = []
        others: list[CensusRow] = []
        of_users: list[CensusRow] = []
        groups = 0
        for names in self._pages():
            for name in names:
                active = term.active(name)
                size = 0 if active is None else len(active.dispatcher.members)
                await self._budget.spend(4 + size + stored_size(self._reader.group_table.get(name)) // 16)
                group = self._reader.group_table.get(name)
                if group is not None:
                    if self._is_end_user(group.owner):
                        of_users.append(self._row(term, name, ages.get(name)))
                    else:
                        named.append(self._row(term, name, ages.get(name)))
                    groups += 1
            if of_users:
                of_users = [_total(END_USERS, of_users)]
            if len(named) > NAMED_MAX:
                named.sort(key=_urgency)
                named, others = named[:NAMED_MAX], [_total(OTHERS, [*others, *named[NAMED_MAX:]])]
        return Census([*named, *others, *of_users], groups, began)

    def _row(self, term: CoordinatorTerm, name: str, age_s: float | None) -> CensusRow:
        reader, dispatcher, group = self._reader, term.dispatcher(name), self._reader.group_table[name]
        counts = counts_of(group, dispatcher, retained_of(reader, name, group), reader.last_seq, time.time_ns())
        if counts.behind and not counts.members:  # nothing reads for this group, so other topics were counted too
            counts = counts._replace(behind=min(counts.behind, self._ages.at_most(name)))
        streaks = term.last_failures.streaks
        is_failing = why_failing(name, group, streaks, time.time_ns()) is not None
        row = CensusRow(name, counts, 0.0, is_failing, streaks.total(name, group), group.dead)
        if not counts.behind:
            return row
        blocking = blocking_job(group)
        if blocking is not None:
            row = row._replace(blocked_by=blocking.seq)
        exact = 0
        since = self._ages.known(name)
        if since is not None:
            backlog = self._backlogs.known(name, dispatcher)
            counts = counts._replace(behind=min(counts.behind, backlog.messages))
            exact = backlog.messages if backlog.is_exact else 0
        is_stuck = why_stuck(group, dispatcher, reader.last_seq, trio.current_time(), exact) is not None
        if since is not None:
            age_s = _age_s(since)
        return row._replace(counts=counts, oldest_s=age_s, stuck=is_stuck or is_failing or blocking is not None)


def _age_s(stored_ns: int) -> float:
    return max(0, time.time_ns() - stored_ns) / 1e9


def _urgency(row: CensusRow) -> tuple[bool, float, bool, str]:
    """Returns a sort key that puts first the groups that need attention. Ages count in minutes, so that healthy groups
    keep their series from one scrape to the next.
    """
    counts = row.counts
    return (
        not (counts.letters or counts.missed or row.stuck),
        -((row.oldest_s or 0) // 60),
        not counts.members,
        row.group,
    )


def _total(name: str, rows: Sequence[CensusRow]) -> CensusRow:
    counts = GroupCounts(*map(sum, zip(*(row.counts for row in rows), strict=True)))
    oldest_s = max((row.oldest_s for row in rows if row.oldest_s is not None), default=None)
    return CensusRow(name, counts, oldest_s, sum(row.stuck for row in rows))
