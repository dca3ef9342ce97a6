"""Reads the log for `fate_admin`: one message, the newest messages of a key, and the dead letters of earlier times.

Searches go backwards in steps of a few milliseconds, and end at a deadline. So they hold up no heartbeat.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import NamedTuple

import trio

from lanyinglog.errors import BadBatch, Busy, CorruptEntry, Trimmed
from lanyinglog.format.batch import decoded_size
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import DEAD
from lanyinglog.format.history import PageEnd
from lanyinglog.format.results import Item, Page
from lanyinglog.groups.group_reader import INLINE_BYTES_MAX, PAGE_BYTES_MAX
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.page import BackwardPage, BoundedPage
from lanyinglog.log.reader import LogReader
from lanyinglog.machine.groups import Group
from lanyinglog.machine.letter_index import IndexedLetter, LetterIndex, Redriven
from lanyinglog.machine.purge import NOTHING_HIDDEN, Purged

SEARCH_S_MAX = 3.0
FURTHER_SEARCH_S_MAX = 0.3
"""A search that has found a message ends this long after its start. Most keys have fewer than were asked for."""
_STEP_MESSAGES = 65_536
"""The messages of one step of a search. It is the most that a run has, so that a step need not cut one."""


class MessageHead(NamedTuple):
    """A message without its payload."""

    topic: str
    timestamp: int
    key: bytes | None
    headers: dict[str, str]


class Match(NamedTuple):
    seq: int
    timestamp: int


class KeySearch(NamedTuple):
    """The matches of a search, how many messages it has examined, and whether it is complete.

    See `format.fate.Fates`.
    """

    matches: list[Match]
    searched: int
    complete: bool


class FateReader:
    def __init__(self, reader: LogReader, budget: WorkBudget) -> None:
        self._reader = reader
        self._budget = budget
        self._decoding = trio.CapacityLimiter(1)  # a run may take 64 MiB
        self._indexing = trio.Lock()
        self._unfinished = trio.Event()

    async def run(self) -> None:
        """Indexes all dead letters once a request has had too little time for those that it needs."""
        while True:
            await self._unfinished.wait()
            with suppress(Busy, CorruptEntry):  # the next request meets the same error, and reports it
                while self._known_after >= self._reader.first_seq and not self.letter_index.is_full:
                    async with self._indexing:
                        await self._index_older_letters()
            self._unfinished = trio.Event()

    async def head(self, seq: int) -> MessageHead | None:
        """Returns message ``seq`` without its payload, or None if it is trimmed or hidden, or is malformed."""
        try:
            page = await self._reader.read_into(BoundedPage.of_all(after=seq - 1, last=seq, bytes_max=1))
        except Trimmed:
            return None
        return await self._head_in(page, seq)

    async def letter_head(self, group: str, seq: int) -> MessageHead | None:
        """Returns the dead letter ``seq`` of ``group`` without its payload, like `head`. With its topic, the index
        finds it faster.
        """
        try:
            page = await self._reader.read(after=seq - 1, filters=(DEAD + group,), messages_max=1, bytes_max=1)
        except Trimmed:
            return None
        return await self._head_in(page, seq)

    async def _head_in(self, page: Page, seq: int) -> MessageHead | None:
        if not page.items or page.items[0].first_seq > seq:
            return None
        item = page.items[0]
        run = await self._decode(item)
        if run is None or self._reader.purged.hides_message(run.topic, seq):
            return None
        at = seq - item.first_seq
        return MessageHead(run.topic, item.timestamp + at, run.key(at), run.headers(at))

    async def search(self, filter: str, key: bytes | None, limit: int) -> KeySearch:
        """The newest ``limit`` messages that match ``filter``, and have ``key`` if that is given."""
        began = trio.current_time()
        deadline = began + SEARCH_S_MAX
        matches: list[Match] = []
        searched = 0
        end = self._reader.last_seq
        while trio.current_time() < deadline:
            page = await self._step_back(filter, end, self._reader.purged)
            for item in page.items:
                run = await self._decode(item)
                if run is None:
                    continue
                for seq in _seqs_in(page, item):
                    searched += 1
                    at = seq - item.first_seq
                    if key is None or run.key(at) == key:
                        matches.append(Match(seq, item.timestamp + at))
                        deadline = began + FURTHER_SEARCH_S_MAX
                    if len(matches) == limit:
                        return KeySearch(matches, searched, complete=True)
            if page.ending in (PageEnd.FIRST, PageEnd.TRIMMED):
                return KeySearch(matches, searched, complete=True)
            end = page.end
        return KeySearch(matches, searched, complete=False)

    @property
    def letter_index(self) -> LetterIndex:
        return self._reader.machine.groups.letter_index

    def knows_letters(self, name: str, group: Group, seq: int) -> bool:
        """Whether the index has all dead letters of ``group`` that the log has after ``seq``."""
        if self.letter_index.count_of((name, group.number)) >= group.dead:
            return True
        return self._known_after <= max(seq, self._reader.first_seq - 1)

    async def index_letters(self, name: str, group: Group, seq: int, deadline: float) -> None:
        """Adds older dead letters to the index until `knows_letters`, a full index or ``deadline``. After the deadline,
        `run` continues.
        """
        while not self.knows_letters(name, group, seq):
            if self.letter_index.is_full:
                return
            if trio.current_time() >= deadline:
                self._unfinished.set()
                return
            async with self._indexing:
                await self._index_older_letters()

    @property
    def _known_after(self) -> int:
        known_after = self.letter_index.known_after
        if known_after is None:
            return self._reader.last_seq
        return known_after

    async def _index_older_letters(self) -> None:
        index = self.letter_index
        end = index.known_after = self._known_after
        page = await self._step_back(DEAD + ">", end, NOTHING_HIDDEN)  # the message of a purged letter has still died
        newest_first: dict[str, list[tuple[int, int]]] = defaultdict(list)
        for item in page.items:
            run = await self._decode(item)
            if run is None:
                continue
            source = header_number(run.headers(0), "dead-seq")  # each dead letter is a run of its own
            if source is not None:
                newest_first[run.topic.removeprefix(DEAD)].append((item.first_seq, source))
        if index is not self.letter_index or index.known_after != end:  # a snapshot or new letters have displaced them
            return
        for name, found in newest_first.items():
            group = self._reader.group_table.get(name)
            if group is None:
                continue
            lacking = group.dead - index.count_of((name, group.number))  # older ones are of a removed namesake
            letters = [IndexedLetter(seq, source, _redriven(group, seq)) for seq, source in found[:lacking]]
            index.add_older((name, group.number), letters[::-1])
        index.known_after = page.end

    async def _step_back(self, filter: str, end: int, purged: Purged) -> BackwardPage:
        page = BackwardPage(end=end, left=_STEP_MESSAGES, bytes_max=PAGE_BYTES_MAX, filters=(filter,), purged=purged)
        await trio.lowlevel.checkpoint()
        await self._reader.step_back(page)
        return page

    async def _decode(self, item: Item) -> DecodedRun | None:
        """Decodes the run of ``item``. Returns None for a malformed run, which no worker gets either."""
        await self._budget.spend(4 + item.count // 8)
        try:
            if decoded_size(item.run) <= INLINE_BYTES_MAX:
                return DecodedRun(bytes(item.run))
            return await trio.to_thread.run_sync(DecodedRun, bytes(item.run), limiter=self._decoding)
        except BadBatch:
            return None


def header_number(headers: dict[str, str], name: str) -> int | None:
    text = headers.get(name, "")
    if not text.isdecimal() or len(text) > 18:
        return None
    return int(text)


def _seqs_in(page: BackwardPage, item: Item) -> range:
    """The seqs of ``item`` that belong to ``page``, the newest first."""
    newest = min(page.last, item.first_seq + item.count - 1)
    return range(newest, max(page.end, item.first_seq - 1), -1)


def _redriven(group: Group, letter: int) -> Redriven:
    if letter in group.letters:
        return Redriven.NO
    if letter in group.failed:
        return Redriven.YES
    return Redriven.UNKNOWN
