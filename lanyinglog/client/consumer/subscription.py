"""`Subscription`: the messages that match some filters, from all logs that can have any.

It has one *source* for each log. A single source is read in the subscriber's own task. Several are each read by a task
of the client, which fetches one list of messages and waits until the subscriber has taken it. Lists are taken in the
order of their arrival, so a busy log delays a quiet one by at most one list, and a log that is down delays none.

Each source checks the routes whenever it connects, and a source of ``main`` reconnects when they change. That is how a
new log is noticed: only ``main`` can lose topics to one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from types import TracebackType
from typing import Self

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client import redirection
from lanyinglog.client.closing import require_running
from lanyinglog.client.consumer.cursor import Cursor
from lanyinglog.client.consumer.log_subscription import CLOSED, LogSubscription
from lanyinglog.client.consumer.selection import Selection
from lanyinglog.client.logs import Logs
from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.write_marks import WriteMark
from lanyinglog.errors import BadRequest, LanyingError, Rewound, Trimmed, UnknownLog, WrongLog
from lanyinglog.format.batch import Message
from lanyinglog.format.lineage import Era
from lanyinglog.format.positions import format_positions
from lanyinglog.format.routes import MAIN, Routes, in_words
from lanyinglog.net.address import Address
from lanyinglog.wire.requests import Origin

Reader = Callable[[Cursor, Callable[[], None] | None], LogSubscription]
"""Makes the reader of a cursor's log, with a ``check_routes``."""


class _LogSource:
    """One log of a subscription. ``id`` tells it from another log of the same name."""

    def __init__(self, cursor: Cursor, id: str | None) -> None:
        self.log, self.id, self.cursor = cursor.log, id, cursor
        self.reader: LogSubscription
        self.has_begun = self.is_done = False
        self.result: list[Message] | LanyingError = []
        """What its task has fetched, until the subscriber takes it."""
        self.taken = anyio.Event()
        self.before: tuple[int | None, Era | None] = None, None
        """The position before `result`. After a restore the cursor has moved, but the subscriber does not know yet."""

    @property
    def position(self) -> tuple[int | None, Era | None]:
        """The next seq for the subscriber, if it is known yet, and its era."""
        if self.result:
            return (self.result[0].seq, self.cursor.era) if isinstance(self.result, list) else self.before
        start = self.cursor.start
        return start.value if start.origin is Origin.SEQ else None, self.cursor.era


class Subscription(AsyncWithOnly):
    """An ordered stream of messages without gaps or duplicates, from any node. Created by `Client.subscribe`.

    Use it in an ``async with`` block; entering the block fixes the start position. Iterate over it for single messages,
    or over `batches` for lists, which is about 10 times faster. One task at a time may use it.

    At ``new`` it also gets all that its own client has published since `Client.subscribe`, even before the block.

    If its filters span several logs, order holds within each log, and each list has messages of one log.
    """

    USAGE = "async with client.subscribe(...) as messages:"

    def __init__(self, logs: Logs, tasks: TaskGroup, selection: Selection, reader: Reader, *, timeout: float) -> None:
        self._logs = logs
        self._tasks = tasks
        self._selection = selection
        self._new_reader = reader
        self._timeout = timeout
        self._mark: WriteMark | None = None  # until the start is fixed
        if selection.starts_at_new:
            self._mark = logs.main.write_marks.mark()
        self._sources: dict[str, _LogSource] = {}
        self._only: _LogSource | None = None  # the source that is read without a task
        self._fetching: dict[_LogSource, anyio.CancelScope] = {}
        self._ready: deque[_LogSource] = deque()  # those with a result
        self._changed = anyio.Event()
        self._batch: list[Message] = []
        self._at = 0  # how many messages of the batch were returned
        self._dropped: list[Message] = []  # the first message discarded by `aclose`
        self._entered = self._has_opened = False
        self._closed = True
        self._is_read = False  # some task waits for a batch

    # ------------------------------------------------------------------------------------------------- lifecycle
    async def __aenter__(self) -> Self:
        await redirection.require_unblocked(self._tasks)
        if self._entered:
            raise BadRequest("a subscription can be entered only once: create another with client.subscribe()")
        self._entered, self._closed = True, False
        try:
            await self._logs.routed(self._begin, timeout=self._timeout, is_read=True)
        except BaseException:
            await self.aclose()
            raise
        finally:
            self._mark = None
        self._has_opened = True
        return self

    async def _begin(self, routes: Routes) -> None:
        await self._close_sources()  # those of other routes
        self._sources.clear()
        self._ready.clear()
        if self._selection.unknown_logs(routes):
            await self._logs.refresh(self._timeout, until=lambda: self._logs.routes is not routes)
        names, gone = self._selection.logs(routes), self._selection.unknown_logs(routes)
        sources = [self._add(cursor, routes) for cursor in self._selection.first_cursors(names)]
        if len(sources) == 1 and not gone:
            self._only = sources[0]
            await self._only.reader.begin(self._mark)
            self._only.has_begun = True
            return
        await require_running(self._tasks)
        for source in sources:
            self._start_fetching(source)
        await self._wait_begun(sources)
        for name in gone:
            source = self._add(self._selection.later_cursor(name), routes)
            self._offer(source, self._removal_of(source), source.position)

    async def _wait_begun(self, sources: list[_LogSource]) -> None:
        """Waits until all ``sources`` have begun. A log that is down holds up the others only if the start depends on
        when it is asked.
        """
        with anyio.CancelScope() as patience:
            while not all(source.has_begun for source in sources):
                for source in sources:
                    if not source.has_begun and isinstance(source.result, LanyingError):
                        raise self._take_error(source, source.result)
                if self._selection.is_fixed and any(source.has_begun for source in sources):
                    patience.deadline = min(patience.deadline, anyio.current_time() + self._logs.main.timing.silence_s)
                await self._changed.wait()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Ends the subscription. Buffered messages are discarded, and its position does not advance past them."""
        self._closed = True
        if self._at < len(self._batch):
            self._dropped = [self._batch[self._at]]
        self._batch, self._at = [], 0
        await self._close_sources()

    async def _close_sources(self) -> None:
        self._only = None
        for scope in self._fetching.values():
            scope.cancel()
        self._notify()
        with anyio.CancelScope(shield=True):
            for source in list(self._sources.values()):
                await source.reader.aclose()

    # -------------------------------------------------------------------------------------------------- position
    @property
    def next_seq(self) -> int:
        """The seq to resume from. All matching messages below it have been returned.

        Raises `BadRequest` if the subscription spans several logs: use `place` or `next_seqs`.
        """
        return self._seq_of_one(self.next_seqs)

    @property
    def last_seq(self) -> int:
        """The seq up to which it has read the log: what a condition on its filters takes."""
        return self.next_seq - 1

    @property
    def next_seqs(self) -> dict[str, int]:
        """`next_seq` for each log. It is a valid ``start`` too, but `place` also notices a restore."""
        return self._next_seqs(())

    @property
    def place(self) -> str:
        """`next_seq` with the log's era, such as ``16@3f2a91c0``. Use it as ``start`` to resume safely.

        With other logs than ``main`` it names them: ``main:16@3f2a91c0,quotes:7@91aa02bc``. The new subscription raises
        `Rewound` if a restore has meanwhile changed the messages before that seq.
        """
        return self._place(self.next_seqs)

    def place_of(self, seq: int, log: str | None = None) -> str:
        """Returns a position like `place` for any ``seq`` that has been read. If the subscription spans logs, name the
        seq's ``log``.
        """
        return self._place(self._with_seq(self.next_seqs, seq, log))

    def _next_seqs(self, unread: Iterable[Message]) -> dict[str, int]:
        """Returns the seq to resume from in each log. ``unread`` are messages that were returned, but not to the user,
        oldest first.
        """
        if not self._has_opened:
            raise BadRequest(f"next_seq is only available inside the block: write `{self.USAGE}`")
        seqs = self._source_seqs()
        for message in reversed([*unread, *self._batch[self._at : self._at + 1], *self._dropped]):
            if message.log in seqs:
                seqs[message.log] = message.seq
        return seqs

    def _source_seqs(self) -> dict[str, int]:
        return {log: seq for log, source in self._sources.items() if (seq := source.position[0]) is not None}

    def _with_seq(self, seqs: dict[str, int], seq: int, log: str | None) -> dict[str, int]:
        if log is None:
            self._seq_of_one(seqs)
        elif log not in self._sources:
            raise BadRequest(f"the subscription reads {in_words(self._sources)}, not the log {log!r:.99}")
        return seqs | {log or next(iter(self._sources)): seq}

    def _seq_of_one(self, seqs: dict[str, int]) -> int:
        if len(self._sources) > 1:
            names = in_words(self._sources)
            raise BadRequest(f"each log counts its own seqs, and the subscription spans {names}: use its place")
        return next(iter(seqs.values()), 1)

    def _place(self, seqs: dict[str, int]) -> str:
        eras = {log: self._sources[log].position[1] for log in seqs}
        positions = {log: f"{seq}@{eras[log]}" if eras[log] else str(seq) for log, seq in seqs.items()}
        return format_positions(positions) or "first"

    @property
    def logs(self) -> tuple[str, ...]:
        """The logs that it reads."""
        return tuple(self._sources)

    @property
    def until(self) -> int | None:
        """The last seq to return, or None if the subscription is unbounded or spans several logs."""
        sources = list(self._sources.values())
        if not sources:
            return self._selection.until
        return sources[0].cursor.until if len(sources) == 1 else None

    @property
    def server(self) -> Address | None:
        """The server that it is connected to, or None. With several logs, that of the first."""
        return next((source.reader.server for source in self._sources.values()), None)

    # ------------------------------------------------------------------------------------------------- messages
    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        at = self._at
        if at == len(self._batch):
            self._batch, self._at = await self._wait_batch(), 0
            if not self._batch:
                raise StopAsyncIteration
            at = 0
        self._at = at + 1
        return self._batch[at]

    async def batches(self) -> AsyncIterator[list[Message]]:
        """Yields the messages in non-empty lists of up to a few thousand, as they arrive."""
        while batch := await self.next_batch():
            yield batch

    async def next_batch(self) -> list[Message]:
        """Returns the next list of messages, or an empty list after ``until``. Its errors include:

        - `Unavailable`: no node could serve for ``timeout``. You may call again.
        - `Trimmed`: retention has removed the next message, or any since the ``start`` time. A new subscription can
          start at the seq in ``hint``. Without a hint, only some topics have expired: start at `place`, with
          ``skip_expired``.
        - `Rewound`: the log was restored and differs from what was read. Call again to continue after the last message
          that is unchanged.
        - `UnknownLog`: one of its logs was removed. Call again to continue with the logs that have its topics now.
        - `BadBatch`: a run is still undecodable after a retry on another node.
        - `ContinuityError` and `BadTopic`.

        If the subscription spans logs, the ``hint`` of `Trimmed` and `Rewound` is a whole `place` to start at.
        """
        if self._at < len(self._batch):
            rest, self._batch, self._at = self._batch[self._at :], [], 0
            return rest
        return await self._wait_batch()

    async def _wait_batch(self) -> list[Message]:
        if redirection.blocked:
            await redirection.require_consumer_unblocked(self._tasks)
        if self._is_read:
            raise BadRequest("a subscription belongs to one task at a time: give each its own client.subscribe()")
        self._is_read = True
        try:
            if (only := self._only) is not None:
                try:
                    return await only.reader.next_batch()
                except (WrongLog, UnknownLog):
                    if self._selection.log is not None:
                        raise
                await require_running(self._tasks)
                self._only = None
                self._start_fetching(only)
            return await self._take()
        finally:
            self._is_read = False

    async def _take(self) -> list[Message]:
        if self._closed or self._tasks.cancel_scope.cancel_called:
            await anyio.lowlevel.checkpoint()  # or a caller that retries would block the event loop for ever
        while not self._ready or self._closed:
            if self._closed:
                usage = f"a subscription must be used inside its block: write `{self.USAGE}`"
                raise BadRequest(CLOSED if self._entered else usage)
            if all(source.is_done for source in self._sources.values()):
                return []
            await require_running(self._tasks)
            await self._changed.wait()
        source = self._ready.popleft()
        source.taken.set()
        if not isinstance(result := source.result, list):
            raise self._take_error(source, result)
        source.result = []
        return result

    def _take_error(self, source: _LogSource, error: LanyingError) -> LanyingError:
        """Moves the position past ``error``, of which the subscriber now learns, and returns the error to raise."""
        source.result = []
        if isinstance(error, UnknownLog):
            del self._sources[source.log]
            self._follow_routes()
        elif isinstance(error, Trimmed | Rewound) and (error.hint or "").isdecimal() and len(self._sources) > 1:
            oldest = {source.log: int(error.hint or 1)} if isinstance(error, Trimmed) else {}
            error.hint = self._place(self._source_seqs() | oldest)
        return error

    # -------------------------------------------------------------------------------------------------- sources
    def _add(self, cursor: Cursor, routes: Routes) -> _LogSource:
        route = routes.get(cursor.log)
        source = self._sources[cursor.log] = _LogSource(cursor, None if route is None else route.id)
        is_bound = self._selection.log is not None
        source.reader = self._new_reader(cursor, None if is_bound else partial(self._check_routes, source))
        return source

    def _check_routes(self, source: _LogSource) -> None:
        """Raises `UnknownLog` if the log of ``source`` is gone, and `WrongLog` if the subscription needs other logs."""
        routes = self._logs.routes
        if source.log != MAIN and getattr(routes.get(source.log), "id", None) != source.id:
            raise self._removal_of(source)
        wanted = self._selection.logs(routes)
        is_growing = not self._selection.is_bounded or not source.has_begun
        if source.log not in wanted or (is_growing and not self._sources.keys() >= set(wanted)):
            raise WrongLog(f"the filters are now in {in_words(wanted)}")

    def _removal_of(self, source: _LogSource) -> UnknownLog:
        lost = "was removed, with any messages that were not read yet"
        if source.id is None:  # only the start names it
            lost = f"is none of {in_words(self._logs.routes.names)}: its name is wrong, or it {lost}"
        error = UnknownLog(f"the log {source.log} {lost}")
        error.advice = "read on, or resume without that log's position, to get what is published from now on"
        return error

    def _follow_routes(self) -> None:
        """Adds the logs that have got topics of the subscription."""
        routes = self._logs.routes
        wanted = self._selection.logs(routes)
        if not self._selection.is_bounded and not self._closed and not self._tasks.cancel_scope.cancel_called:
            for log in [name for name in wanted if name not in self._sources]:
                self._start_fetching(self._add(self._selection.later_cursor(log), routes))

    def _start_fetching(self, source: _LogSource) -> None:
        self._fetching[source] = anyio.CancelScope()
        self._tasks.start_soon(self._fetch, source, self._fetching[source])

    async def _fetch(self, source: _LogSource, scope: anyio.CancelScope) -> None:
        try:
            with scope:
                while not source.is_done and not scope.cancel_called:
                    await self._fetch_one(source)
        finally:
            del self._fetching[source]
            self._notify()
            await source.reader.aclose()

    async def _fetch_one(self, source: _LogSource) -> None:
        before = source.position
        result: list[Message] | LanyingError
        try:
            if not source.has_begun:
                await source.reader.begin(self._mark)
                source.has_begun, before = True, source.position
                self._notify()
            result = await source.reader.next_batch()
        except LanyingError as error:
            result = self._removal_of(source) if isinstance(error, UnknownLog) else _naming(source.log, error)
        if self._sources.get(source.log) is not source:  # the subscription has begun again, with other routes
            source.is_done = True
        elif isinstance(result, WrongLog):
            self._follow_routes()
            if source.log not in self._selection.logs(self._logs.routes):
                source.is_done = source.has_begun = True
                del self._sources[source.log]
        elif result:
            self._offer(source, result, before)
            await source.taken.wait()
            source.is_done = isinstance(result, UnknownLog)
        else:
            source.is_done = True

    def _offer(
        self, source: _LogSource, result: list[Message] | LanyingError, before: tuple[int | None, Era | None]
    ) -> None:
        source.result, source.before, source.taken = result, before, anyio.Event()
        self._ready.append(source)
        self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()


def _naming(log: str, error: LanyingError) -> LanyingError:
    error.message = f"the log {log}: {error.message}"
    error.args = (error.message,)
    return error
