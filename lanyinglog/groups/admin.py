"""The operations (`wire.operations`) on consumer groups and their dead letters.

Only the leader answers: a description combines a group's replicated state with the coordinator's view of its members.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Any

import trio

from lanyinglog.errors import BadRequest, UnknownGroup
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.topics import check_filter, uncovered
from lanyinglog.groups.backlog_age import BacklogAge
from lanyinglog.groups.backlog_count import BacklogCount
from lanyinglog.groups.coordinator import CoordinatorTerm, GroupCoordinator, stored_size
from lanyinglog.groups.delivery.blocking_job import blocking_job
from lanyinglog.groups.delivery.diagnosis import (
    counts_of,
    ever_missed,
    letters_missed,
    slots_of,
    slots_of_member,
    why_failing,
    why_idle,
    why_stuck,
)
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.expiry import check_group_start, first_letter_seq, retained_of
from lanyinglog.groups.group import MemberConnection
from lanyinglog.groups.matching import count_matching, first_matching
from lanyinglog.log.seek import check_retained, oldest_seq
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.groups import Group, Settlement, check_change, encode_change, names_after
from lanyinglog.text.values import parse_time
from lanyinglog.wire.fields import SEQ_MAX
from lanyinglog.wire.monitoring import first_page
from lanyinglog.wire.requests import LAST_MAX

GROUPS_PAGE = 500
PAGE_BYTES = 256 << 10
WORKERS_LISTED_MAX = 1_000
LETTERS_LISTED_MAX = 5_000
COUNT_S_MAX = 0.25
FUTURE_NS_MAX = 60 * 10**9
"""How far in the future the time of a seek may be. A later time is taken for a mistake, such as a wrong zone, which
would skip the whole backlog."""


class GroupAdmin:
    def __init__(
        self, service: LogService, coordinator: GroupCoordinator, is_end_user: Callable[[str], bool] = lambda _: False
    ) -> None:
        self._is_end_user = is_end_user
        self._reader, self._proposer = service.reader, service.proposer
        self._service = service
        self._coordinator = coordinator
        self._backlog_age, self._backlog_count = BacklogAge(service.reader), BacklogCount(service.reader)

    async def groups(self, after: str | None = None) -> dict[str, Any]:
        """Lists a page of the log's groups, sorted by name."""
        term = await self._coordinator.term()
        table, rows = self._reader.group_table, []
        names = names_after(table, after, GROUPS_PAGE + 1)
        for name in names[:GROUPS_PAGE]:
            await term.budget.spend(4 + stored_size(table.get(name)) // 16)
            if name in self._reader.group_table:
                rows.append(self._describe(term, name))
        page = first_page(rows, more=len(names) > GROUPS_PAGE, bytes_max=PAGE_BYTES)
        for row in page["rows"]:
            if not row["behind_exact"]:
                await self._backlog_age.for_listing(partial(self._count_listed, term, row))
                self._limit_by_age(row)
        return dict(page)

    async def _count_listed(self, term: CoordinatorTerm, row: dict[str, Any]) -> None:
        if not row["members"]:  # first, because it finds sooner whether anything waits at all
            await self._backlog_age.search_on(row["group"])
            self._limit_by_age(row)
        await self._count(term, row)

    async def _count(self, term: CoordinatorTerm, row: dict[str, Any]) -> None:
        """Counts ``behind`` of the group's ``row`` again without the messages of other topics, unless it is exact
        already.
        """
        if row["behind_exact"]:
            return
        name = row["group"]
        if name in self._reader.group_table:
            row["behind"], row["behind_exact"] = await self._backlog_count.count(name, term.dispatcher(name))

    def _limit_by_age(self, row: dict[str, Any]) -> None:
        if not (row["members"] or row["behind_exact"]):
            row["behind"] = min(row["behind"], self._backlog_age.at_most(row["group"]))
            row["behind_exact"] = not row["behind"]

    async def group_info(self, group: str) -> dict[str, Any]:
        """Describes one group in full, including why it is idle."""
        term = await self._coordinator.term()
        row = self._describe_in_full(term, group)
        since = None
        if row["behind"]:
            since = await self._backlog_age.since(group)
        self._limit_by_age(row)
        with trio.move_on_after(COUNT_S_MAX):  # subscribers may keep all disk readers busy
            await self._count(term, row)
        oldest_s = None
        if since is not None:
            oldest_s = max(0, time.time_ns() - since) // 1_000_000_000
        return {**row, "oldest_s": oldest_s}

    async def group_pause(self, group: str, paused: bool) -> dict[str, Any]:
        return await self._change("pause", group, paused)

    async def group_set(self, group: str, dry_run: bool | None = None, **options: Any) -> dict[str, Any]:
        """Changes the options that are not None, and keeps the group's progress. A ``dry_run`` changes nothing.

        The result's ``discarded`` counts the unfinished jobs that new filters no longer match. They count as missed.
        """
        changes = {name: value for name, value in options.items() if value is not None}
        if not changes:
            raise BadRequest("nothing to change: give a filter, an ack timeout, max_deliver, a backoff or hold")
        term = await self._coordinator.term()
        unasked: list[str] = []
        discarded = 0
        if "filters" in self._known(group).settings.differing(changes):
            self._check_logs(group, [check_filter(text) for text in changes["filters"]])
            unasked = _unasked_filters(term.dispatcher(group), changes["filters"])
            await term.commit_skipped(group)
            discarded = await self._jobs_outside(self._known(group), changes["filters"])
        effects = {"unasked_filters": unasked, "discarded": discarded}
        if dry_run:
            return {**self._describe_in_full(term, group), **effects}
        await self._count_missed(term, group, discarded)
        delivered = term.hidden_jobs.delivered(group)  # the dispatcher of the new revision does not know them
        row = await self._change("set", group, changes)
        if "filters" in changes:
            await term.hidden_jobs.settle(group, delivered)
            row = self._describe_in_full(term, group)
        return {**row, **effects}

    async def _count_missed(self, term: CoordinatorTerm, name: str, jobs: int) -> None:
        """Counts ``jobs`` as missed. Call it before discarding them, so that an election can only count too many."""
        if jobs:
            await term.commit_settlements([Settlement(name, self._known(name).revision, RangeSet(), missed=jobs)])

    async def _jobs_outside(self, group: Group, filters: Sequence[str]) -> int:
        """Counts the unfinished jobs of ``group`` that ``filters`` do not match."""
        reader = self._reader
        removed = list(uncovered(group.settings.filters, by=filters))
        if not removed:
            return 0
        unfinished = self._open_before(group, SEQ_MAX)
        with_removed = await count_matching(reader, [*removed, *filters], unfinished)
        return max(0, with_removed - await count_matching(reader, filters, unfinished))

    def _open_before(self, group: Group, stop: int) -> RangeSet:
        """The retained seqs before ``stop`` that ``group`` has not settled, whatever their topics."""
        stop = min(stop, self._reader.last_seq + 1)
        seqs = RangeSet(group.done.missing(self._reader.first_seq, stop))
        for seq in group.failed.within(self._reader.first_seq, stop):
            seqs.add(seq, seq + 1)
        return seqs

    def _check_logs(self, group: str, filters: Sequence[str]) -> None:
        """Raises unless a group's new ``filters`` fit this log. A group that was made for one log of several may stay
        so.
        """
        routes = self._reader.routes
        if not set(routes.logs_of(filters)) <= set(routes.logs_of(self._known(group).settings.filters)):
            routes.log_of_group(group, filters)
        routes.check_reader(self._reader.name, filters)

    async def group_seek(self, group: str, to: str, number: int, dry_run: bool | None = None) -> dict[str, Any]:
        """Moves a group, so that it delivers all messages from ``to`` on. ``number`` is a random id.

        A seek back settles nothing. A seek forward settles all earlier messages, and the unfinished jobs among them
        count as missed. A ``dry_run`` changes nothing, and returns how many jobs would be ``discarded``, and the
        first failed job before ``to`` that is ``kept``. Raises `Trimmed` if retention has passed ``to``.
        """
        term = await self._coordinator.term()
        if self._known(group).seek_id == number and not dry_run:  # a retry, which must not count the jobs again
            return self._describe_in_full(term, group)
        start = await self._seq_of(to.strip(), self._known(group))
        is_back = await self._is_back(self._known(group), start)
        redriven = await self._redriven(group, start)
        discarded = 0
        if not is_back:
            filters = (*self._known(group).settings.filters, DEAD + group)
            skipped = await count_matching(self._reader, filters, self._open_before(self._known(group), start))
            discarded = skipped + len(redriven)  # a seek forward keeps no failed job, and no filter matches these
        if dry_run:
            kept = None
            if is_back:
                kept = _first_failed_before(self._known(group), start)
            return {**self._describe_in_full(term, group), "discarded": discarded, "kept": kept}
        if is_back:
            return await self._change("seek_back", group, start, number, redriven)
        await self._count_missed(term, group, discarded)
        return await self._change("seek", group, start, number)

    async def _is_back(self, group: Group, start: int) -> bool:
        """Whether a seek to ``start`` goes back: it repeats a finished or failed job, or else leads to no job at all
        and lies before the group's position. Messages of other topics are done too, so ``done`` alone does not tell.
        """
        reader, filters = self._reader, group.settings.filters
        if await first_matching(reader, filters, RangeSet(group.done.within(start, SEQ_MAX))) is not None:
            return True
        if start > group.floor:
            return False
        return await first_matching(reader, filters, RangeSet([(start, SEQ_MAX)])) is None

    async def _redriven(self, name: str, start: int) -> list[int]:
        """The seqs of the group's dead letters from ``start`` on that are redriven, and not finished yet."""
        failed = RangeSet.of_numbers(self._known(name).failed.within(start, SEQ_MAX))
        redriven = []
        while (seq := await first_matching(self._reader, [DEAD + name], failed)) is not None:
            redriven.append(seq)
            failed.remove(0, seq + 1)
        return redriven

    async def _seq_of(self, to: str, group: Group) -> int:
        """The seq to which ``to`` moves ``group``. Raises `Trimmed`, unless it asks for the messages that remain."""
        reader, filters = self._reader, group.settings.filters
        if to == "first":
            return oldest_seq(reader, filters)
        if re.fullmatch(r"-[1-9][0-9]{0,4}", to) and -int(to) <= LAST_MAX:
            start = await reader.seq_of_last(filters, -int(to)) or oldest_seq(reader, filters)
            check_retained(reader, start)
            return start
        start = await self._seq_of_position(to)
        check_group_start(reader, filters, start)
        return start

    async def _seq_of_position(self, to: str) -> int:
        reader = self._reader
        if to == "new":
            return SEQ_MAX  # the end of the log, when the entry is applied
        if re.fullmatch(r"[0-9]{1,19}", to):
            if not 1 <= int(to) <= reader.last_seq + 1:
                raise BadRequest(f"the log has no seq {to}: its newest is {reader.last_seq}")
            return int(to)
        now_ns = reader.wall_time().high_ns
        time_ns = parse_time(to, now_ns=now_ns, is_local=False)
        if time_ns is None:
            choices = f"first, new, a seq, -50 for its last 50 messages ({LAST_MAX} at most), or a time"
            raise BadRequest(f"a group can seek to {choices} such as 2026-05-01T12:00Z or -2h, not to {to!r:.99}")
        if time_ns > now_ns + FUTURE_NS_MAX:
            raise BadRequest("that time is in the future: to skip all messages so far, seek to new")
        return await reader.seq_at_time(time_ns)

    async def group_remove(self, group: str) -> dict[str, Any]:
        """Deletes a group and its progress. Its messages stay in the log."""
        if group in self._service.mqtt.sessions.table.of_group:
            raise BadRequest(
                f"the group {group} is an MQTT shared subscription, and goes with its last subscriber: unsubscribe,"
                " or remove the sessions (lanyinglog mqtt list, mqtt remove)"
            )
        await self._proposer.commit(KIND_GROUP, encode_change("remove", group))
        return {"group": group}

    async def group_retry(self, group: str) -> dict[str, Any]:
        """Makes the failed messages due now. Their failures still count."""
        term = await self._coordinator.term()
        return {"group": group, "retried": await term.retry_now(group, self._known(group))}

    async def group_clear_missed(self, group: str) -> dict[str, Any]:
        """Counts ``missed`` from 0 again, so that only further losses are reported."""
        dispatcher = (await self._coordinator.term()).dispatcher(group)
        retained = retained_of(self._reader, group, self._known(group))
        # Where some jobs remain, the group would count only a part of the seqs, and the rest would hide later losses.
        missed = ever_missed(self._known(group), dispatcher, retained._replace(all_jobs=retained.jobs))
        if retained.all_jobs > retained.jobs:
            return await self._change("clear", group, missed, retained.letters, True)
        return await self._change("clear", group, missed, retained.letters)

    async def letters_redrive(self, group: str, first: int | None = None, last: int | None = None) -> dict[str, Any]:
        """Redelivers dead letters, to their own group only."""
        # Those that retention has removed would take the others' room.
        start = max(first or 0, first_letter_seq(self._reader, group))
        stop = SEQ_MAX if last is None else max(start, last + 1)
        return await self._change_letters("redrive", group, start, stop)

    async def letters_drop(self, group: str, first: int | None = None, last: int | None = None) -> dict[str, Any]:
        """Marks dead letters as resolved without redelivering them."""
        stop = SEQ_MAX if last is None else last + 1
        return await self._change_letters("drop", group, first or 0, stop)

    async def _change_letters(self, verb: str, group: str, start: int, stop: int) -> dict[str, Any]:
        """Redrives or drops a range of dead letters. Returns the group's status, with how many of them are ``done``,
        and how many are ``left`` pending.
        """
        async with self._coordinator.changing_letters:
            await self._coordinator.term()
            # A dead letter that arrives during the commit would be changed without being counted.
            stop = max(start, min(stop, self._reader.last_seq + 1))
            counted = max(start, first_letter_seq(self._reader, group)), stop
            before = self._count_letters(group, *counted)
            status = await self._change(verb, group, start, stop)
            left = self._count_letters(group, *counted)
        return {**status, "done": before - left, "left": left}

    def _count_letters(self, group: str, start: int, stop: int) -> int:
        return RangeSet(self._known(group).letters.within(start, stop)).count

    async def _change(self, verb: str, group: str, *values: Any) -> dict[str, Any]:
        term = await self._coordinator.term()
        check_change(self._reader.group_table.get(group), verb, *values)
        await term.change(verb, group, *values)
        active = term.active(group)
        if active is not None:
            active.notify()
        return self._describe_in_full(term, group)

    def _known(self, name: str) -> Group:
        group = self._reader.group_table.get(name)
        if group is None:
            others = ", ".join(names_after(self._reader.group_table, None, 9))
            raise UnknownGroup(f"the log has no group {name!r}; known groups: {others or 'none'}")
        return group

    def _describe(self, term: CoordinatorTerm, name: str) -> dict[str, Any]:
        """The group's row in a listing. Raises `UnknownGroup`."""
        group = self._known(name)
        dispatcher, now = term.dispatcher(name), trio.current_time()
        wall_ns = time.time_ns()
        fetched = group.fetched(wall_ns)
        backlog, sure = self._backlog_count.known(name, dispatcher), term.lease.is_sure(now)
        exact = backlog.messages if backlog.is_exact else 0
        why = why_idle(group, dispatcher, self._reader.last_seq, now, sure=sure, fetched=fetched, backlog=exact)
        stuck = why_stuck(group, dispatcher, self._reader.last_seq, now, exact)
        stuck = stuck or why_failing(name, group, term.last_failures.streaks, wall_ns)
        retained = retained_of(self._reader, name, group)
        row = {
            "group": name,
            "mode": group.settings.mode,
            "filters": list(group.settings.filters),
            **counts_of(group, dispatcher, retained, self._reader.last_seq, wall_ns)._asdict(),
            **slots_of(dispatcher, fetched)._asdict(),
            "behind": backlog.messages,
            "behind_exact": backlog.is_exact,
            "why": why.code,
            "words": why.text,
        }
        blocking = blocking_job(group)
        if blocking is not None:
            row["blocked_by"] = blocking.seq
            stuck = blocking.text
        if stuck:
            row["stuck"] = stuck
        if self._is_end_user(group.owner):
            row["end_user"] = group.owner
        return row

    def _describe_in_full(self, term: CoordinatorTerm, name: str) -> dict[str, Any]:
        """Returns the group's row of `_describe`, plus its options, workers and dead letters."""
        row, active = self._describe(term, name), term.active(name)
        members = {} if active is None else active.dispatcher.members
        connections = {} if active is None else active.connections
        group = self._reader.group_table[name]
        active_id = "" if active is None else active.dispatcher.active
        listed = islice(members.values(), WORKERS_LISTED_MAX)
        first_letter = first_letter_seq(self._reader, name)
        return {
            **row,
            "options": group.settings.as_dict(),
            "workers": [_describe_worker(member, connections.get(member), active_id) for member in listed],
            "letter_seqs": RangeSet(group.letters.within(first_letter, SEQ_MAX)[:LETTERS_LISTED_MAX]).flat(),
            "letters_missed": letters_missed(group, first_letter),
            "floor": group.floor,
            "polled": term.recent_fetches.is_polled(group.number, trio.current_time()),
        }


def _first_failed_before(group: Group, stop: int) -> int | None:
    """The oldest job before ``stop`` that has failed. One that is fetched over HTTP is only running."""
    return next((seq for seq in group.failed.within(0, stop) if not group.failed[seq].mark), None)


def _unasked_filters(dispatcher: Dispatcher | None, filters: Sequence[str]) -> list[str]:
    """Those of ``filters`` that would give a present worker topics that it did not ask for."""
    if dispatcher is None:
        return []
    unasked: set[str] = set()
    for asked in {member.asked_filters for member in dispatcher.members.values()}:
        if asked:
            unasked.update(uncovered(filters, by=asked))
    return sorted(unasked)


def _describe_worker(member: Member, connection: MemberConnection | None, active_id: str) -> dict[str, Any]:
    recent = member.outcomes.recent(time.time_ns())
    return {
        "member": member.id,
        "address": None if connection is None else connection.address,
        "host": member.host,
        "process": member.process,
        "held": len(member.held),
        **slots_of_member(member)._asdict(),
        "oldest": next(iter(member.held), None),
        "active": member.id == active_id,
        "silent": member.is_silent,
        "recent_jobs": recent.jobs,
        "recent_failures": recent.failures,
        "failing": member.breaker.is_failing,
    }
