"""Answers requests for history and counts, for every protocol: checks them and the client's rights, and reads back.

A read is done in steps of a few milliseconds. A user has one step under way at a time, however many requests and
connections it has, so the queues for the disk and for an edge's link serve users in turn. After a long step
the user pauses, or each of the many passes of the event loop that another's request takes would wait for one.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from weakref import WeakValueDictionary

import trio

from lanyinglog.access.rights import Rights
from lanyinglog.access.room_guard import RoomGuard, with_newest_rooms
from lanyinglog.errors import BadBatch, BadRequest, NoLeader, Rewound, WrongLog
from lanyinglog.format.batch import decoded_size
from lanyinglog.format.history import COUNT_FILTERS_MAX
from lanyinglog.format.lineage import Lineage, shared_with
from lanyinglog.format.positions import format_positions, names_logs, parse_positions
from lanyinglog.format.results import Item
from lanyinglog.format.routes import MAIN, in_words
from lanyinglog.format.topics import check_filter
from lanyinglog.log.cursor import check_leader
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.log.page import BackwardCount, BackwardPage
from lanyinglog.session.open_runs import INLINE_BYTES_MAX, open_run
from lanyinglog.session.pacing import CUTTERS
from lanyinglog.session.tables import catch_up
from lanyinglog.wire.history import CountReply, CountRequest, HistoryReply, HistoryRequest
from lanyinglog.wire.replies import ITEM_HEAD_BYTES, Push

PAGE_STEPS_MAX = 1_000
COUNT_STEPS_MAX = 4_000
"""The work of one request. A step scans up to 4,096 runs, or searches a few segments of the index."""
LONG_STEP_S = 0.005
PAUSE_S_MAX = 0.02
"""A long step is followed by a pause of its length, but no more, because at an edge it may only have waited."""


class _UserTurn:
    """Lets the steps of one user's reads of one log run one after the other."""

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._began = self._resume_at = 0.0

    async def __aenter__(self) -> None:
        await self._lock.acquire()
        try:
            if self._resume_at > trio.current_time():
                await trio.sleep_until(self._resume_at)
        except BaseException:
            self._lock.release()
            raise
        self._began = trio.current_time()

    async def __aexit__(self, *_: object) -> None:
        if (took_s := trio.current_time() - self._began) > LONG_STEP_S:
            self._resume_at = trio.current_time() + min(took_s, PAUSE_S_MAX)
        self._lock.release()


_Turn = AbstractAsyncContextManager[None]
_TURNS: WeakValueDictionary[tuple[ReadableLog, str], _UserTurn] = WeakValueDictionary()
"""By log and owner, for as long as a request holds it."""


async def read_page(asked: HistoryRequest, reader: ReadableLog, rights: Rights) -> HistoryReply:
    """Reads a page of the messages before a position, or of the newest ones, after checking the client's rights.

    Raises `BadRequest`, `Forbidden`, `WrongLog`, `Rewound`, and `NoLeader` or `Busy` if another node may serve.
    """
    await _admit(asked, asked.filters, reader, rights)
    eras = reader.announced_eras
    if asked.before is None:
        check_leader(reader)
        last = reader.last_seq
    else:
        await _reach(reader, last := _seq_before(asked.before, reader.name, eras))
    page = BackwardPage(end=last, left=asked.limit, bytes_max=asked.bytes, filters=asked.filters, purged=reader.purged)
    turn = _turn_of(rights, reader)
    await _go_back(page, reader, turn, eras, PAGE_STEPS_MAX)
    may_need_thread = any(decoded_size(item.run) > INLINE_BYTES_MAX for item in page.items)
    async with turn if may_need_thread else nullcontext():  # all users share the thread that cuts runs
        reply = await page_reply(page)
    await _confirm(asked.filters, reader, rights, eras)
    before, after = (_position(seq + 1, reader.name, eras) for seq in (page.end, last))
    return HistoryReply(reply.push, last, reply.end, before, after)


async def count(asked: CountRequest, reader: ReadableLog, rights: Rights) -> CountReply:
    """Counts the messages that match each query of ``asked``, up to its limit. Raises as `read_page` does."""
    filters = [pattern for patterns, _ in asked.queries for pattern in patterns]
    if len(filters) > COUNT_FILTERS_MAX:
        raise BadRequest(f"one request counts for at most {COUNT_FILTERS_MAX} filters, not {len(filters)}")
    await _admit(asked, filters, reader, rights)
    await _reach(reader, max((after for _, after in asked.queries), default=0))
    check_leader(reader)
    eras, last, steps_left, counts = reader.announced_eras, reader.last_seq, COUNT_STEPS_MAX, []
    turn = _turn_of(rights, reader)
    for patterns, after in asked.queries:
        backward = BackwardCount(end=last, left=asked.limit, after=after, filters=patterns, purged=reader.purged)
        await _go_back(backward, reader, turn, eras, steps_left)
        if not backward.is_done:
            raise BadRequest(
                f"counting {', '.join(patterns):.999} takes too long, because the topic index can't serve it or is"
                " still being built: begin the filter with more literal tokens, or count after a later seq"
            )
        steps_left -= backward.steps
        counts.append(asked.limit - backward.left)
    await _confirm(filters, reader, rights, eras)
    return CountReply(tuple(counts), last)


async def _admit(
    asked: HistoryRequest | CountRequest, filters: Sequence[str], reader: ReadableLog, rights: Rights
) -> None:
    async def check_rights() -> None:
        rights.check_subscribe(filters)

    for pattern in filters:
        check_filter(pattern)
    await with_newest_rooms(rights.rooms, check_rights)
    for pattern in filters:
        reader.routes.check_reader(reader.name, [pattern])
    if reader.name == MAIN and not asked.bound and len(logs := reader.routes.logs_of(filters)) > 1:
        raise WrongLog(f"{', '.join(filters):.999} spans the logs {in_words(logs)}")  # the client's routes are outdated
    await catch_up(reader, asked.min_seq)


async def _reach(reader: ReadableLog, seq: int) -> None:
    """Waits until this node has ``seq``, which the caller has stored, or raises `NoLeader`. A node can't tell a seq of
    another log from one that it still lacks.
    """
    try:
        await catch_up(reader, seq)
    except NoLeader:
        if reader.last_seq >= seq:
            raise
        raise NoLeader(
            f"this node has the log {reader.name} up to seq {reader.last_seq}, not yet {seq}. If that seq was"
            " stored before a restore, or before its topic moved to this log, discard it"
        ) from None


async def _confirm(filters: Sequence[str], reader: ReadableLog, rights: Rights, eras: Lineage) -> None:
    """Raises if the user has left a room during the read, or if the log was restored."""
    if rights.rooms is not None:
        await RoomGuard(rights.rooms, reader, partial(rights.check_subscribe, filters)).confirm(reader.last_seq)
    _check_era(reader, eras)


def _check_era(reader: ReadableLog, eras: Lineage) -> None:
    if reader.announced_eras != eras:
        raise NoLeader("this process has lost its leader, or found another era of the log, during the read: retry")


def _turn_of(rights: Rights, reader: ReadableLog) -> _Turn:
    """Returns the context manager in which one user's steps of reading take turns. A backend has no owner, and only the
    limit of its connection.
    """
    return _TURNS.setdefault((reader, rights.owner), _UserTurn()) if rights.owner else nullcontext()


async def _go_back(count: BackwardCount, reader: ReadableLog, turn: _Turn, eras: Lineage, steps_max: int) -> None:
    while not count.is_done and count.steps < steps_max:
        async with turn:
            _check_era(reader, eras)
            await reader.step_back(count)


def _seq_before(position: str, log: str, eras: Lineage) -> int:
    positions = parse_positions(position)
    if names_logs(position) and list(positions) != [log]:
        raise BadRequest(f"before is {position!r}, but these messages are in the log {log}")
    [(seq, known)] = positions.values()
    if (shared := shared_with(known or None, eras)) is None:
        raise NoLeader("this node does not know the era of your position yet: try another node")
    if seq - 1 > shared:
        raise Rewound.of(seq - 1, shared)
    return seq - 1


def _position(seq: int, log: str, eras: Lineage) -> str:
    """Formats ``seq`` as a position, with its log and era.

    Without an era it names even ``main``, because a bare seq is no valid start if it is text.
    """
    return format_positions({log: f"{seq}@{eras[-1]}"}) if eras else f"{log}:{seq}"


async def page_reply(page: BackwardPage) -> HistoryReply:
    """The frame for ``page``, without positions. Runs that reach beyond its ends are cut, since one may have 1 MiB."""
    items = page.items[::-1]
    for at, item in enumerate(items):
        start, stop = max(0, page.end + 1 - item.first_seq), min(item.count, page.last + 1 - item.first_seq)
        if stop - start == item.count:
            continue
        if decoded_size(item.run) <= INLINE_BYTES_MAX:
            items[at] = _cut(item, start, stop)
        else:
            items[at] = await trio.to_thread.run_sync(_cut, item, start, stop, limiter=CUTTERS)
    through = max([page.last, *(item.first_seq + item.count - 1 for item in items[-1:])])
    messages, size = sum(item.count for item in items), sum(ITEM_HEAD_BYTES + len(item.run) for item in items)
    return HistoryReply(Push(page.end, through, messages, tuple(items), size), page.last, page.ending)


def _cut(item: Item, start: int, stop: int) -> Item:
    """The messages from ``start`` to before ``stop``, or all of ``item`` if that is smaller or can't be decoded."""
    try:
        run = open_run(item.run).extract(start, stop)
    except BadBatch:
        return item  # the client reports it
    if len(run) > len(item.run):
        return item
    return Item(item.first_seq + start, item.timestamp + start, stop - start, memoryview(run))
