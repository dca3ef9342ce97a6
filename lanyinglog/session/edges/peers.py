"""Serves what only the cluster's own processes may ask of a node: feeds, and reads for their clients (`wire.feed`).

The node checks no rights here. A peer has all of them, and checks those of its clients itself.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import structlog
import trio

from lanyinglog.errors import BadRequest, Busy, LanyingError, NoLeader, Trimmed, Unavailable, UnsupportedVersion
from lanyinglog.format.tables import KeySet
from lanyinglog.log.page import BackwardCount, BackwardPage, BoundedPage
from lanyinglog.log.reader import LogReader
from lanyinglog.session.history import page_reply
from lanyinglog.session.pacing import cut_page, cut_rows
from lanyinglog.session.registry import ClientInfo
from lanyinglog.session.send_queue import SendQueue
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.feed import (
    PAGE_BYTES_MAX,
    PEER_REQUESTS_MAX,
    PEER_STEPS_MAX,
    RULES_NOT_KNOWN,
    FeedPing,
    Follow,
    PeerRequest,
)
from lanyinglog.wire.history import HistoryReply
from lanyinglog.wire.replies import ITEM_HEAD_BYTES, Error, OperationReply, Push
from lanyinglog.wire.tables import RowsReply

if TYPE_CHECKING:
    from lanyinglog.remote.feed_sender import FeedSender

CATCH_UP_S_MAX = 1.0
CATCH_UP_CHECK_S = 0.005
"""How long a request waits for the state that it names, and how often it looks. Few have to wait."""
OUTDATED_MAX = 100
OUTDATED_S = 10.0
"""How many followers that were refused as too old are remembered, and for how long. Each tries again sooner."""

PeerHandler = Callable[..., Awaitable[Mapping[str, Any] | WireMessage]]
"""Takes the arguments of a `PeerRequest` as keywords. It returns the reply, or the map for an `OperationReply`."""
log = structlog.get_logger()


class PeerServices:
    """Answers the requests of peers from the log of ``reader``. ``handlers`` has the requests, by their ``what``.

    ``feeds`` counts the open feeds, and ``dropped`` the followers that were dropped because they had stopped.
    """

    def __init__(self, reader: LogReader) -> None:
        self.reader = reader
        self.feeds = self.dropped = 0
        self._outdated_at: dict[str, float] = {}  # by the follower's name, oldest first
        self.handlers: dict[str, PeerHandler] = {
            "page": self._page,
            "seq_of_last": self._seq_of_last,
            "count_back": self._count_back,
            "page_back": self._page_back,
            "seq_at_time": self._seq_at_time,
            "rows_get": self._rows_get,
            "rows_scan": self._rows_scan,
            "topics": reader.topics,
            "tables": reader.tables.listing,
        }

    def note_outdated(self, name: str) -> None:
        """Notes that the follower ``name`` was refused, because it knows no retention rules."""
        self._outdated_at.pop(name, None)
        self._outdated_at[name] = trio.current_time()
        if len(self._outdated_at) > OUTDATED_MAX:
            del self._outdated_at[next(iter(self._outdated_at))]

    def outdated(self) -> list[str]:
        """The names of the followers that were lately refused so. Their own reports don't say why they have no feed."""
        now = trio.current_time()
        return sorted(name for name, refused_at in self._outdated_at.items() if now - refused_at < OUTDATED_S)

    async def answer(self, asked: PeerRequest) -> WireMessage:
        handler = self.handlers.get(asked.what)
        if handler is None:
            raise BadRequest(f"this node has no request {asked.what!r} for peers: upgrade the nodes before the edges")
        try:
            inspect.signature(handler).bind(**asked.arguments)
        except TypeError as error:
            raise BadRequest(f"{asked.what}: {error}") from error
        await self._catch_up(asked)
        result = await handler(**asked.arguments)
        return result if isinstance(result, WireMessage) else OperationReply(result)

    async def _catch_up(self, asked: PeerRequest) -> None:
        reader, deadline = self.reader, trio.current_time() + CATCH_UP_S_MAX
        while reader.applied < asked.min_entry or reader.last_seq < asked.min_seq:
            if trio.current_time() >= deadline:
                raise NoLeader(f"this node is at entry {reader.applied}, and behind its peer")
            await trio.sleep(CATCH_UP_CHECK_S)
        if asked.era is not None and [era.id for era in reader.announced_eras[-1:]] != [asked.era]:
            raise NoLeader("this node has another era of the log than its peer")

    async def _page(
        self,
        after: int,
        last: int,
        filters: Sequence[str],
        messages_max: int,
        bytes_max: int,
        cut_bytes: int | None = None,
        accepted: int | None = None,
    ) -> Push:
        if not 0 <= after < last <= self.reader.last_seq:
            raise BadRequest(f"the log has no messages from {after + 1} to {last}")
        builder = BoundedPage(
            after=after,
            last=last,
            filters=tuple(filters),
            purged=self.reader.purged,
            messages_max=messages_max,
            bytes_max=min(bytes_max, PAGE_BYTES_MAX),
        )
        page = await self.reader.read_into(builder)
        self._check_rules(filters, after, accepted)
        if cut_bytes is not None:
            page = await cut_page(page, after, cut_bytes, cuts_max=1)
        body_bytes = page.bytes + ITEM_HEAD_BYTES * len(page.items)
        return Push(after, page.through, page.messages, tuple(page.items), body_bytes, page.purged)

    def _check_rules(self, filters: Sequence[str], after: int, accepted: int | None) -> None:
        """Refuses a page that lacks expired messages. The peer has checked its own watermarks, which may be older."""
        try:
            self.reader.purged.rules.check_read(filters, after=after, accepted=accepted or 0)
        except Trimmed as error:
            if accepted is None:
                raise NoLeader(RULES_NOT_KNOWN) from error
            raise Trimmed(error.message) from error  # a peer takes a hint for the start of the whole log

    async def _seq_of_last(self, filters: Sequence[str], messages: int) -> dict[str, Any]:
        return {"seq": await self.reader.seq_of_last(filters, messages)}

    async def _count_back(self, filters: Sequence[str], end: int, left: int, after: int) -> dict[str, Any]:
        count = BackwardCount(end=end, left=left, after=after, filters=filters, purged=self.reader.purged)
        await self._step_back(count)
        return {"end": count.end, "left": count.left, "after": count.after}

    async def _page_back(self, filters: Sequence[str], end: int, left: int, bytes_max: int) -> HistoryReply:
        page = BackwardPage(end=end, left=left, bytes_max=bytes_max, filters=filters, purged=self.reader.purged)
        await self._step_back(page)
        return await page_reply(page)

    async def _step_back(self, count: BackwardCount) -> None:
        if not 0 <= count.end <= self.reader.last_seq:
            raise BadRequest(f"the log has no message {count.end}")
        while not count.is_done and count.steps < PEER_STEPS_MAX:
            await self.reader.step_back(count)

    async def _seq_at_time(self, timestamp: int) -> dict[str, Any]:
        return {"seq": await self.reader.seq_at_time(timestamp)}

    async def _rows_get(self, table: str, keys: Sequence[bytes]) -> RowsReply:
        return RowsReply(*await self.reader.tables.get(table, keys))

    async def _rows_scan(
        self, table: str, prefixes: Sequence[bytes], after: bytes, limit: int, cut_bytes: int | None = None
    ) -> RowsReply:
        page = await self.reader.tables.scan(table, KeySet(tuple(prefixes)), after=after, limit=limit)
        return RowsReply(*(page if cut_bytes is None else cut_rows(page, cut_bytes)))


class PeerSession:
    """The part of a peer's connection that serves `Follow`, `FeedPing` and `PeerRequest`.

    ``start(task, *arguments)`` runs a task of the connection, which ends with any error of that task.
    """

    def __init__(
        self, services: PeerServices, send_queue: SendQueue, peer: ClientInfo, start: Callable[..., None]
    ) -> None:
        self._services, self._send_queue, self._peer, self._start = services, send_queue, peer, start
        self._sender: FeedSender | None = None
        self._requests = 0

    def answer(self, request: int, message: Follow | FeedPing | PeerRequest) -> None:
        """Starts a feed, passes a ping to it, or starts answering a peer's request. Raises the error to reply with."""
        if isinstance(message, FeedPing):
            if self._sender is not None:  # otherwise the feed ended while the ping was in flight
                self._sender.ping(message.sent_us)
        elif isinstance(message, Follow):
            from lanyinglog.remote.feed_sender import FeedSender  # most nodes have no peers

            if self._sender is not None:
                raise BadRequest("a connection has at most one feed")
            self._sender = FeedSender(request, message, self._services.reader, self._push)
            self._start(self._serve_feed, request, self._sender)
        else:
            if self._requests >= PEER_REQUESTS_MAX:
                raise Busy(f"this connection already has {PEER_REQUESTS_MAX} requests in flight")
            self._requests += 1
            self._start(self._serve_request, request, message)

    async def _push(self, frames: bytes) -> None:
        async with self._send_queue.turn:
            await self._send_queue.put_push(frames)

    async def _serve_feed(self, request: int, sender: FeedSender) -> None:
        services = self._services
        services.feeds += 1
        try:
            await sender.run()
        except Unavailable as error:
            services.dropped += 1
            log.warning("follower_dropped", follower=str(self._peer), why=error.message)
            raise
        except LanyingError as error:
            if isinstance(error, UnsupportedVersion):
                services.note_outdated(f"{self._peer.program:.64}")
            self._send_queue.put_reply(to_frame(Error.of(error), request))
        finally:
            services.feeds -= 1
            self._sender = None

    async def _serve_request(self, request: int, asked: PeerRequest) -> None:
        try:
            reply = await self._services.answer(asked)
        except LanyingError as error:
            reply = Error.of(error)
        finally:
            self._requests -= 1
        self._send_queue.put_reply(to_frame(reply, request))
