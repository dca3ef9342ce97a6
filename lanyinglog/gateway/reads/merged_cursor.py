"""Reads several logs as one, for HTTP pages and streams. It also serves a single log other than ``main``.

Each log has a task, which reads one portion ahead. So a log that is slow, frozen or down holds up no other. The
portions that are ready are merged by timestamp, which is fair to all logs but promises no order between them.

Invariants

1. An event's position has, for each log, exactly the messages that were taken up to and including that event.
2. A position names every log that is being read, so that a reader which resumes notices if one was removed.
"""

from __future__ import annotations

import heapq
import json
import math
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager

import trio

from lanyinglog.errors import LanyingError, NoLeader, UnknownLog
from lanyinglog.format.batch import MESSAGES_MAX
from lanyinglog.format.positions import format_positions
from lanyinglog.format.routes import MAIN
from lanyinglog.gateway.reads.cursor import PORTION_BYTES, HttpCursor, ReaderEvent, ReadPosition, parse_start
from lanyinglog.gateway.reads.starts import (
    Begin,
    Begins,
    from_first_message,
    log_gone,
    logs_to_read,
    newest_seq,
    open_cursor,
    text_of,
)
from lanyinglog.gateway.routing.request import Request
from lanyinglog.log.cursor import check_leader
from lanyinglog.session.context import ServerContext
from lanyinglog.session.log_leases import OPEN_S_MAX, LogLease

RETRY_S = 0.5
"""The pause before a log that is down is tried again."""
DOWN_S_MAX = 30.0
"""A stream ends when a log has been down this long, because another node may reach it."""
GRACE_S = 0.25
"""How long a page that has messages waits for logs that are still being read."""
IDLE_S = 10.0
"""How often the position in an idle log advances past the messages of other topics."""


class _MergedLog:
    """One log of a merged cursor. ``position`` excludes ``events``, which are read but not yet taken."""

    def __init__(self, log: str, begin: Begin, position: str) -> None:
        self.log = log
        self.begin = begin
        self.position = position
        self.cursor: HttpCursor | None = None
        self.events: deque[ReaderEvent] = deque()
        self.is_taken = trio.Event()
        self.is_idle = False
        """Whether it has read all that the log has."""
        self.is_done = False
        self.error: LanyingError | None = None
        self.down_since = math.inf
        self.is_reported = False
        """Whether the reader knows of ``error``."""
        self.scope = trio.CancelScope()

    def portion(self) -> Iterator[tuple[int, str, ReaderEvent]]:
        return ((event.timestamp, self.log, event) for event in list(self.events))


@asynccontextmanager
async def merged_cursor(
    request: Request, begins: Begins, *, to_last: bool = False, messages_max: int = MESSAGES_MAX
) -> AsyncIterator[MergedCursor]:
    """A cursor for the request's filters. With ``to_last``, it ends at the newest message of each log."""
    failure = None
    on_routes = request.context.server.logs.on_routes
    async with trio.open_nursery() as nursery:
        cursor = MergedCursor(request, nursery, begins, to_last=to_last, messages_max=messages_max)
        on_routes[cursor.follow_routes] = None
        try:
            cursor.follow_routes()
            yield cursor
        except Exception as error:
            failure = error  # the nursery would wrap it into a group
        finally:
            del on_routes[cursor.follow_routes]
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


class MergedCursor:
    """A reader's position in each of its logs. See `merged_cursor`."""

    def __init__(
        self, request: Request, nursery: trio.Nursery, begins: Begins, *, to_last: bool, messages_max: int
    ) -> None:
        self._request = request
        self._nursery = nursery
        self._to_last = to_last
        self._messages_max = messages_max
        self._sources: dict[str, _MergedLog] = {}
        self._changed = trio.lowlevel.ParkingLot()
        self._gone: tuple[str, str] | None = None  # a log, and what happened to it
        for log, begin in begins.items():
            self._add(log, begin)

    # ---------------------------------------------------------------------------------------------------------- reader
    @property
    def position(self) -> str:
        return format_positions(self._positions())

    def _positions(self) -> dict[str, str]:
        return {log: source.position for log, source in self._sources.items()}

    @property
    def at_end(self) -> bool:
        """Whether all has been taken that the logs which are up have now."""
        return all(not source.events and (source.is_idle or source.error) for source in self._sources.values())

    @property
    def is_done(self) -> bool:
        return all(source.is_done for source in self._sources.values())

    @property
    def last_seq(self) -> int:
        """The newest seq of the first log that is read, or 0 while that is down."""
        cursor = next(iter(self._sources.values())).cursor
        return 0 if cursor is None else cursor.reader.last_seq

    @property
    def down(self) -> list[str]:
        return [log for log, source in self._sources.items() if source.error is not None]

    async def start(self) -> None:
        """Waits until the start is fixed in each log that is up. Raises as `check` does."""
        wait_s = math.inf if self._to_last else OPEN_S_MAX
        with trio.move_on_after(wait_s):
            await self._until(lambda: all(source.cursor or source.error for source in self._sources.values()))
        self.check()

    def check(self) -> None:
        """Raises `UnknownLog` if a log is gone, and a log's own error if this node has nothing more to offer."""
        if self._gone is not None:
            raise log_gone(self._request, *self._gone, self._positions())
        now = trio.current_time()
        are_all_down = len(self.down) == len(self._sources)
        for source in self._sources.values():
            error = source.error
            if error and (are_all_down or self._to_last or source.down_since + DOWN_S_MAX < now):
                raise error

    async def take(self) -> list[ReaderEvent]:
        """Takes the events that are ready in all logs, merged by timestamp, for a stream. Raises as `check` does."""
        await trio.lowlevel.checkpoint()
        self.check()
        notices = []
        for source in self._sources.values():
            if source.error is not None and not source.is_reported:
                source.is_reported = True
                row = {"log": source.log, "message": source.error.message}
                notices.append(ReaderEvent("unavailable", self.position, json.dumps(row).encode()))
        return notices or self._merge(MESSAGES_MAX, with_positions=True)

    async def wait(self, within_s: float) -> None:
        """Waits until `take` has a reason to be called, or for ``within_s``."""

        def has_news() -> bool:
            sources = self._sources.values()
            return self.is_done or any(source.events or (source.error and not source.is_reported) for source in sources)

        with trio.move_on_after(max(0, within_s)):
            await self._until(has_news)

    async def wait_for_page(self, wait_s: float, search_s: float) -> None:
        """Waits ``wait_s`` for a message, and up to ``search_s`` longer for logs that are being searched."""
        sources = self._sources.values()

        def has_events() -> bool:
            return any(source.events for source in sources) or len(self.down) == len(sources)

        with trio.move_on_after(wait_s):
            await self._until(has_events)
        with trio.move_on_after(search_s):
            await self._until(lambda: has_events() or self.at_end)
        with trio.move_on_after(GRACE_S):
            await self._until(lambda: all(source.events or source.is_idle or source.error for source in sources))

    def take_page(self, messages_max: int) -> list[ReaderEvent]:
        """Takes up to ``messages_max`` events for a page, which has one notice at most. Their own positions are left
        out.
        """
        if self._gone is not None or len(self.down) == len(self._sources):
            self.check()
        return self._merge(messages_max, with_positions=False)

    def _merge(self, messages_max: int, *, with_positions: bool) -> list[ReaderEvent]:
        taken: list[ReaderEvent] = []
        has_notice = False
        ready = [source for source in self._sources.values() if source.events]
        for _, log, event in heapq.merge(*(source.portion() for source in ready), key=lambda entry: entry[0]):
            if event.name and has_notice:
                break
            has_notice = has_notice or bool(event.name)
            source = self._sources[log]
            source.position = source.events.popleft().position
            if not source.events:
                assert source.cursor is not None
                source.position = source.cursor.position
                source.is_taken.set()
            if with_positions:
                taken.append(event._replace(position=self.position))
            else:
                taken.append(event)
            if (event.name and not source.events) or len(taken) >= messages_max:
                break
        return taken

    async def _until(self, is_true: Callable[[], bool]) -> None:
        while self._gone is None and not is_true():
            await self._changed.park()

    # ------------------------------------------------------------------------------------------------------------ logs
    def follow_routes(self) -> None:
        """Starts to read the logs that were created since the cursor began. One with an end adds none, because their
        messages are beyond it.
        """
        logs = logs_to_read(self._request)
        if self._to_last or self._gone is not None:
            return
        for log in logs:
            if log not in self._sources:
                self._add(log, from_first_message(log))
        if MAIN in self._sources and MAIN not in logs:  # a new log has taken all its topics
            self._sources.pop(MAIN).scope.cancel()
        self._changed.unpark_all()

    def _add(self, log: str, begin: Begin) -> None:
        source = self._sources[log] = _MergedLog(log, begin, text_of(begin, self._request.context.reader))
        self._nursery.start_soon(self._follow, source)

    def _lose(self, log: str, what: str) -> None:
        self._gone = self._gone or (log, what)
        self._changed.unpark_all()

    async def _follow(self, source: _MergedLog) -> None:
        log, logs = source.log, self._request.context.server.logs

        def on_end(error: LanyingError) -> None:
            if isinstance(error, UnknownLog):
                self._lose(log, "was removed")

        with source.scope, ExitStack() as stack:
            try:
                if log == MAIN:
                    lease = None
                else:
                    lease = stack.enter_context(logs.lease(log, on_end))
            except UnknownLog:
                self._lose(log, "has a wrong name, or was removed")
                return
            while self._gone is None:
                try:
                    await self._read(source, lease)
                    return
                except LanyingError as error:
                    source.error = NoLeader(f"the log {log} is unavailable: {error.message}")
                    if source.cursor is not None:  # a new one learns the log's eras anew
                        source.cursor, source.begin = None, ReadPosition.parse(source.position)
                    source.down_since = min(source.down_since, trio.current_time())
                    self._changed.unpark_all()
                await trio.sleep(RETRY_S)

    async def _read(self, source: _MergedLog, lease: LogLease[ServerContext] | None) -> None:
        """Reads one log into ``source``, a portion at a time, until the cursor's end if it has one."""
        if lease is None:
            server = self._request.context.server
        else:
            server = await lease.opened()
        cursor = source.cursor = await self._open(source, server)
        self._changed.unpark_all()
        while self._gone is None:
            bytes_max = PORTION_BYTES // len(self._sources)
            source.events.extend(await cursor.take(self._messages_max, bytes_max))
            if not source.events:
                source.position = cursor.position
                if cursor.at_end and not cursor.is_done:
                    check_leader(server.reader)
            source.is_idle = cursor.at_end
            source.error, source.down_since, source.is_reported = None, math.inf, False
            self._changed.unpark_all()
            if source.events:
                source.is_taken = trio.Event()
                await source.is_taken.wait()
            if cursor.is_done:
                source.is_done = True
                self._changed.unpark_all()
                return
            await cursor.wait(server.notifier, IDLE_S)
            source.is_idle = False

    async def _open(self, source: _MergedLog, server: ServerContext) -> HttpCursor:
        request, reader, begin = self._request, server.reader, source.begin
        until = None
        if self._to_last:
            until = await newest_seq(request, source.log)
        await request.context.own_writes.wait_to_read(reader)
        if isinstance(begin, ReadPosition):
            known, eras = begin.eras, reader.announced_eras
            if source.log != MAIN and known and eras and known[-1].id not in {era.id for era in eras}:
                self._lose(source.log, "was removed and created again")
            return await open_cursor(request, reader, begin, until)
        if begin == "new" and source.error is not None:  # messages may have come since the reader began
            begin = parse_start(source.position)
        cursor = await open_cursor(request, reader, begin, until)
        source.position = cursor.position
        return cursor
