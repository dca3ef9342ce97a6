"""Finds the age of a consumer group's backlog: when its oldest unsettled message was stored."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import trio

from lanyinglog.errors import Busy, CorruptEntry, Trimmed
from lanyinglog.format.groups import DEAD
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.groups.expiry import hides_the_same, retained_of
from lanyinglog.log.reader import LogReader
from lanyinglog.machine.groups import Group
from lanyinglog.machine.purge import Purged

SEARCH_S_MAX = 0.05
"""Time limit of one search through messages of other topics. The next search resumes where this one stopped."""
LISTING_S_MIN = 0.001
"""A listing starts no search with less time than this, because it would only be cancelled."""
LISTING_S_MAX = 0.25
LISTING_SHARE = 0.25
"""Group listings may search for `LISTING_S_MAX` at a stretch, and then for this fraction of the time.

A listing of many groups therefore takes at most a third longer, and groups that it skips keep their upper bound.
"""


class _LastSearch(NamedTuple):
    """Where the last search has ended: the backlog of a group's ``revision`` starts at or after ``seq``. With
    ``stored_ns`` it starts there.
    """

    revision: int
    seq: int
    stored_ns: int | None
    purged: Purged


class BacklogAge:
    """Finds when each group's oldest unsettled message was stored. It caches the last search of each group, so that a
    repeated query reads only new messages.
    """

    def __init__(self, reader: LogReader) -> None:
        self._reader = reader
        self._searches: dict[str, _LastSearch] = {}
        self._allowance_s, self._allowance_at = LISTING_S_MAX, 0.0

    async def for_listing(self, search: Callable[[], Awaitable[None]]) -> None:
        """Runs ``search`` for as long as the time budget of listings allows."""
        began = trio.current_time()
        self._allowance_s = min(LISTING_S_MAX, self._allowance_s + LISTING_SHARE * (began - self._allowance_at))
        self._allowance_at = began
        if self._allowance_s < LISTING_S_MIN:
            return
        with trio.move_on_after(self._allowance_s):  # subscribers may keep all disk readers busy
            await trio.lowlevel.checkpoint()
            await search()
        self._allowance_s -= trio.current_time() - began

    async def search_on(self, name: str) -> None:
        """Repeats the search of `since` until it finds the group's oldest unsettled message, for as long as it advances
        and the group exists.
        """
        before = None
        while (left := self.at_most(name)) not in (0, before) and await self.since(name) is None:
            before = left
            await trio.lowlevel.checkpoint()

    def at_most(self, name: str) -> int:
        """An upper bound of the group's backlog: the messages from the first one that no search has ruled out."""
        group = self._reader.group_table.get(name)
        if group is None:
            return 0
        return max(0, self._reader.last_seq + 1 - self._start(name, group))

    def known(self, name: str) -> int | None:
        """Returns when the group's oldest unsettled message was stored, if `since` has found it and it is still the
        oldest. It reads nothing.
        """
        reader, search = self._reader, self._searches.get(name)
        group = reader.group_table.get(name)
        if group is None or search is None or search.revision != group.revision:
            return None
        if not hides_the_same(search.purged, reader.purged, (*group.settings.filters, DEAD + name)):
            return None
        if search.seq in reader.purged.deleted:
            return None
        is_oldest = _next_open(group, max(self._start(name, group), reader.first_seq)) == search.seq
        return search.stored_ns if is_oldest else None

    def _start(self, name: str, group: Group) -> int:
        search = self._searches.get(name)
        clear = search.seq if search is not None and search.revision == group.revision else 0
        if self._reader.purged.rules.highest:  # a search need not pass over the expired messages
            clear = max(clear, retained_of(self._reader, name, group).jobs)
        return min(clear, group.failed.first_from(0))

    async def since(self, name: str) -> int | None:
        """When the oldest unsettled message of group ``name`` was stored (ns), or None if none was found."""
        reader, group = self._reader, self._reader.group_table[name]
        filters = (*group.settings.filters, DEAD + name)  # includes redriven dead letters
        seq, purged = self._start(name, group), reader.purged.of_runs
        if len(self._searches) > 2 * len(reader.group_table) + 1_000:
            self._searches = {
                known_name: search for known_name, search in self._searches.items() if known_name in reader.group_table
            }
        end = trio.current_time() + SEARCH_S_MAX
        found = None
        try:
            while found is None and (seq := _next_open(group, max(seq, reader.first_seq))) <= reader.last_seq:
                page = await reader.read(
                    after=seq - 1, filters=filters, messages_max=1, bytes_max=1, accepted=ANY_EXPIRY
                )
                if page.items:
                    item = page.items[0]
                    seq = _next_open(group, max(seq, item.first_seq))
                    if seq < item.first_seq + item.count:
                        found = reader.stored_at(seq, item.timestamp + seq - item.first_seq)
                else:
                    seq = max(seq, page.through + 1)
                if trio.current_time() >= end:
                    break
        except (Busy, CorruptEntry, Trimmed):
            pass
        finally:  # callers cancel it when their own time is up, and the next search must not begin all over
            self._searches[name] = _LastSearch(group.revision, seq, found, purged)
        return found


def _next_open(group: Group, seq: int) -> int:
    """The first seq at or after ``seq`` that the group has not settled. It may not match the group's filters."""
    return min(group.failed.first_from(seq), group.done.next_missing(seq))
