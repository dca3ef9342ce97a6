"""The operations (`wire.operations`) that find a group's dead letters, and redrive or drop a selection of them.

Only the leader answers. It keeps nothing between requests: the caller pages through a search, and then names the seqs
to act on. So a dead letter that arrives in between is never part of the selection.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import trio

from lanyinglog.errors import BadRequest, Trimmed, UnknownGroup
from lanyinglog.format.batch import decoded_size
from lanyinglog.format.dead_letters import LetterFilter, origin_in, pattern_of, reason_in
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import Range, RangeSet
from lanyinglog.format.results import Item
from lanyinglog.groups.coordinator import CoordinatorTerm, GroupCoordinator
from lanyinglog.groups.expiry import first_letter_seq
from lanyinglog.groups.group_reader import INLINE_BYTES_MAX, PAGE_BYTES_MAX
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.groups import FAILED_MAX, LETTERS_MAX, Group, encode_change
from lanyinglog.machine.purge import Purged
from lanyinglog.text.values import parse_time
from lanyinglog.wire.fields import SEQ_MAX

READ_LETTERS_MAX = 250
SEARCH_READS_MAX = 8
"""One page of a search covers up to 8 x 250 dead letters, or 8 x `PAGE_BYTES_MAX`."""
SEARCH_PATTERNS_MAX = 250
"""A page also ends when it has this many patterns. Each takes up to 800 bytes of its frame."""
GROUPS_AT_ONCE = 4_096
"""A purge lets other tasks run after it has looked at this many groups."""
SPLIT_RANGES_MAX = LETTERS_MAX - 1_024
"""A selection splits the pending dead letters into at most this many ranges. Beyond `LETTERS_MAX` a new dead letter
pushes the oldest range off the list, so there must be room for redriven messages that fail again."""


@dataclass(slots=True)
class _SearchPage:
    """One page of a search, which has examined the dead letters up to the seq ``through``. With ``purged``, it finds
    only the copies of messages that this hides.
    """

    wanted: LetterFilter
    through: int
    purged: Purged | None = None
    seqs: list[int] = field(default_factory=list)
    patterns: Counter[str] = field(default_factory=Counter)

    @property
    def is_full(self) -> bool:
        return len(self.patterns) >= SEARCH_PATTERNS_MAX

    async def examine(self, letter: Item, budget: WorkBudget) -> None:
        """Adds the dead letter to the page if it matches. Each dead letter is a run of its own."""
        size = decoded_size(letter.run)
        await budget.spend(8 + size // 32)
        if size <= INLINE_BYTES_MAX:
            run = DecodedRun(bytes(letter.run))
        else:
            run = await trio.to_thread.run_sync(DecodedRun, bytes(letter.run))
        headers = run.headers(0)
        if self.wanted.matches(headers, run.key(0), letter.timestamp) and self._has_wanted_origin(headers):
            self.seqs.append(letter.first_seq)
            self.patterns[pattern_of(reason_in(headers))] += 1

    def _has_wanted_origin(self, headers: Mapping[str, str]) -> bool:
        return self.purged is None or self.purged.hides(*origin_in(headers))


class LetterAdmin:
    def __init__(self, service: LogService, coordinator: GroupCoordinator) -> None:
        self._reader, self._proposer = service.reader, service.proposer
        self._coordinator = coordinator
        self._searching = trio.Lock()  # so that many searches take no more memory and threads than one

    async def letters_pending(self, group: str) -> dict[str, Any]:
        """The seqs of all pending dead letters, of which a group keeps `LETTERS_MAX` ranges."""
        await self._coordinator.term()
        pending = self._known(group).letters.within(first_letter_seq(self._reader, group), SEQ_MAX)
        return {"letter_seqs": RangeSet(pending).flat()}

    async def letters_search(
        self,
        group: str,
        after: int | None = None,
        reason: str | None = None,
        pattern: str | None = None,
        topic: str | None = None,
        key: str | None = None,
        since: str | None = None,
        until: str | None = None,
    ) -> dict[str, Any]:
        """One page of the pending dead letters that match, oldest first. It may be empty although more follow."""
        since_ns, until_ns = self._time_ns(since), self._time_ns(until)
        wanted = LetterFilter(
            reason=reason, pattern=pattern, topic=topic, key=key, since_ns=since_ns, until_ns=until_ns
        )
        term = await self._coordinator.term()
        search = _SearchPage(wanted, through=after or 0)
        for _ in range(SEARCH_READS_MAX):
            async with self._searching:
                await self._read_on(group, search, term.budget)
        next_after = None
        if self._next_pending(group, search.through) is not None:
            next_after = search.through
        patterns = [{"pattern": text, "letters": count} for text, count in search.patterns.items()]
        return {"seqs": search.seqs, "patterns": patterns, "after": next_after}

    async def _read_on(self, group: str, search: _SearchPage, budget: WorkBudget) -> None:
        start = self._next_pending(group, search.through)
        if start is None or search.is_full:
            return
        try:
            page = await self._reader.read(
                after=start - 1, filters=(DEAD + group,), messages_max=READ_LETTERS_MAX, bytes_max=PAGE_BYTES_MAX
            )
        except Trimmed:
            return  # the next read begins at the oldest dead letter that remains
        pending = self._known(group).letters
        for letter in page.items:
            if letter.first_seq in pending:
                await search.examine(letter, budget)
            if search.is_full:
                search.through = letter.first_seq
                return
        search.through = page.through

    def _next_pending(self, group: str, after: int) -> int | None:
        return self._known(group).letters.next_member(max(after + 1, first_letter_seq(self._reader, group)))

    def _time_ns(self, text: str | None) -> int | None:
        if text is None:
            return None
        time_ns = parse_time(text, now_ns=self._reader.wall_time().high_ns, is_local=False)
        if time_ns is None:
            raise BadRequest(f"{text!r:.99} is not a time such as 2026-05-01T12:00Z or -2h")
        return time_ns

    async def letters_redrive_seqs(self, group: str, seqs: Sequence[int]) -> dict[str, Any]:
        """Redelivers those of ``seqs`` that are pending. Some are ``left`` if `FAILED_MAX` messages wait."""
        return await self._change("redrive", group, seqs)

    async def letters_drop_seqs(self, group: str, seqs: Sequence[int]) -> dict[str, Any]:
        """Drops those of ``seqs`` that are pending."""
        return await self._change("drop", group, seqs)

    async def drop_purged(self, purged: Purged) -> None:
        """Drops the pending dead letters of all groups whose messages ``purged`` hides, or which it hides itself."""
        for number, (name, group) in enumerate(list(self._reader.group_table.items()), 1):
            if group.letters:
                with suppress(UnknownGroup):  # it has been removed meanwhile
                    await self._drop_purged_of(name, purged)
            if number % GROUPS_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()

    async def _drop_purged_of(self, group: str, purged: Purged) -> None:
        term = await self._coordinator.term()
        through = purged.seq_of(DEAD + group)
        if through:  # a search can't read these
            await self._proposer.commit(KIND_GROUP, encode_change("drop", group, 0, through + 1))
            self._notify(term, group)
        ends_at = self._reader.last_seq
        while (following := self._next_pending(group, through)) is not None and following <= ends_at:
            search = _SearchPage(LetterFilter(), through, purged)
            async with self._searching:
                await self._read_on(group, search, term.budget)
            if search.seqs:
                await self._change("drop", group, search.seqs)
            through = search.through

    async def _change(self, verb: str, name: str, seqs: Sequence[int]) -> dict[str, Any]:
        """Redrives or drops (``verb``) the pending dead letters among ``seqs``.

        Returns how many are ``done``, and how many are ``left`` pending. It commits a command for each range. If they
        would split too many ranges, it commits none: `BadRequest`.
        """
        async with self._coordinator.changing_letters:
            term = await self._coordinator.term()
            await term.budget.spend(4 * len(seqs))
            group = self._known(name)
            first_seq = first_letter_seq(self._reader, name)
            selected = sorted({seq for seq in seqs if seq >= first_seq and seq in group.letters})
            room = len(selected)
            if verb == "redrive":
                room = max(0, FAILED_MAX - len(group.failed))
            ranges = list(RangeSet.of_numbers(selected[:room]))
            _check_splits(group.letters, ranges)
            tickets = [self._proposer.command(KIND_GROUP, encode_change(verb, name, *span)) for span in ranges]
            for ticket in tickets:
                await ticket.wait()
            pending = self._known(name).letters
            left = sum(seq in pending for seq in selected)
        self._notify(term, name)
        return {"done": len(selected) - left, "left": left}

    def _notify(self, term: CoordinatorTerm, name: str) -> None:
        active = term.active(name)
        if active is not None:
            active.notify()

    def _known(self, name: str) -> Group:
        group = self._reader.group_table.get(name)
        if group is None:
            raise UnknownGroup(f"the log has no group {name!r}")
        return group


def _check_splits(pending: RangeSet, removed: Sequence[Range]) -> None:
    left = RangeSet(pending)
    for start, stop in removed:
        left.remove(start, stop)
    if len(left) > max(SPLIT_RANGES_MAX, len(pending)):
        raise BadRequest(
            f"the other dead letters would be split into over {SPLIT_RANGES_MAX:,} ranges of seqs:"
            " redrive or drop the oldest of them first, then repeat this"
        )
