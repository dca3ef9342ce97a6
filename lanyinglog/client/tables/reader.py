"""Sends a client's reads of tables over one connection, to any node, without waiting for earlier replies.

The connection opens with the first read, and stays open. If the node fails or is behind, all unanswered reads go to
another. Each caller waits for its own read, so the callers bound how many are in flight.

On a slow link, a scan asks for as many rows as fit into a small frame, judging by the connection's last page.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple, NoReturn

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.connection import ConnectionLost, NodeConnection
from lanyinglog.client.discovery import NO_PROBLEM, FailedServers, Servers
from lanyinglog.client.link import FRAME_BYTES
from lanyinglog.client.producer.acks import raise_again
from lanyinglog.client.reconnect import with_reconnects
from lanyinglog.client.task_group import race
from lanyinglog.client.timing import Backoff
from lanyinglog.errors import BadRequest, LanyingError, Unavailable, UnsupportedVersion
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.tables import RowPage
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import Error
from lanyinglog.wire.tables import RowsGet, RowsReply, RowsScan

ROW_HEAD_BYTES = 20
GROWTH_MAX = 4
"""On a slow link, a page has at most this many times the rows of the last one, because the next rows may be larger."""


class ReadResult(NamedTuple):
    """A page, and the eras of the log that it was read from."""

    page: RowPage
    lineage: Lineage


@dataclass(eq=False, slots=True)
class PendingRead:
    """A read that has been started. It fails at ``deadline``, ``timeout`` seconds after that."""

    asked: RowsGet | RowsScan
    timeout: float
    deadline: float
    request: int = 0  # its id on the current connection, once it is sent
    result: ReadResult | LanyingError | None = None
    ended: anyio.Event = field(default_factory=anyio.Event)

    def end(self, result: ReadResult | LanyingError) -> None:
        self.result = result
        self.ended.set()


class RowReader:
    """Reads pages of rows. Its task runs in ``tasks``, the client's task group."""

    def __init__(self, servers: Servers, tasks: TaskGroup) -> None:
        self._servers = servers
        self._tasks = tasks
        self._failed = FailedServers()
        self._backoff = Backoff(servers.timing)
        self._unsent: dict[PendingRead, None] = {}
        self._sent: dict[int, PendingRead] = {}
        self._send_due = anyio.Event()
        self._is_running = False
        self._conn: NodeConnection | None = None
        self._rows_max: int | None = None  # for a scan on a slow link, once this connection has sent one there

    async def read(self, asked: RowsGet | RowsScan, timeout: float) -> ReadResult:
        """Returns a page that is no older than ``asked.min_seq``, or than anything that the client has seen.

        Raises `BadRequest`, `Forbidden`, `UnsupportedVersion`, or `Unavailable` after ``timeout``.
        """
        read = self.start(asked, timeout)
        try:
            return await self.wait(read)
        finally:
            self.abandon(read)

    def start(self, asked: RowsGet | RowsScan, timeout: float) -> PendingRead:
        """Starts a `read`. The caller must `wait` for it to its end, or `abandon` it."""
        if self._tasks.cancel_scope.cancel_called:
            raise Unavailable("the client is closed")
        if not self._is_running:
            self._is_running = True
            self._tasks.start_soon(self._run)
        read = PendingRead(asked, timeout, anyio.current_time() + timeout)
        self._unsent[read] = None
        self._send_due.set()
        return read

    async def wait(self, read: PendingRead) -> ReadResult:
        """Returns the result of ``read``. If this call is cancelled, the read continues, and it can be called again."""
        if read.result is None:
            with anyio.CancelScope(deadline=read.deadline):
                await read.ended.wait()
        conn = self._conn
        while read.result is None and conn is not None and conn is self._conn and conn.is_trickling:
            with anyio.move_on_after(self._servers.timing.silence_s):  # the node has answered, and the rest is coming
                await read.ended.wait()
        if read.result is None:
            self.abandon(read)
            seq = f" as of seq {read.asked.min_seq}" if read.asked.min_seq else ""
            raise Unavailable(f"no node answered{seq} within {read.timeout:g} s: {self._servers.last_problem}")
        if isinstance(read.result, LanyingError):
            raise_again(read.result)
        return read.result

    def abandon(self, read: PendingRead) -> None:
        self._unsent.pop(read, None)
        if self._sent.get(read.request) is read:
            del self._sent[read.request]

    async def _run(self) -> None:
        failure: LanyingError = Unavailable("the client is closed")
        try:
            await with_reconnects(self._servers, self._connect, self._serve, self._backoff, failed=self._failed)
        except LanyingError as error:
            failure = error
        finally:
            self._is_running = False
            while self._unsent:
                self._unsent.popitem()[0].end(failure)

    async def _wait_unsent(self) -> None:
        while not self._unsent:
            self._send_due = anyio.Event()
            await self._send_due.wait()

    async def _connect(self) -> NodeConnection:
        await self._wait_unsent()
        return await self._servers.open_any(self._failed)

    async def _serve(self, conn: NodeConnection) -> None:
        """Uses one connection until it ends, and raises the reason."""
        if RowsGet.FEATURE not in conn.welcome.features:
            raise UnsupportedVersion(f"{conn.welcome.node} does not support tables: upgrade all nodes")
        try:
            await self._servers.learn_members(conn)
            self._conn, self._rows_max = conn, None
            watch = partial(conn.watch, self._servers.timing.silence_s, lambda: bool(self._sent))
            await race(partial(self._send, conn), partial(self._receive, conn), watch)
        finally:
            self._conn = None
            self._unsent = dict.fromkeys([*self._sent.values(), *self._unsent])
            self._sent.clear()

    async def _send(self, conn: NodeConnection) -> NoReturn:
        while True:
            await self._wait_unsent()
            for read in list(self._unsent):
                seen = self._servers.seen.min_seq(conn.welcome.lineage)
                if seen is None:
                    raise ConnectionLost(f"{conn.address} does not know its log's eras yet")
                if read in self._unsent:  # its caller may have left while the last one was sent
                    del self._unsent[read]
                    read.request = conn.new_request()
                    self._sent[read.request] = read
                    asked = replace(read.asked, min_seq=max(read.asked.min_seq, seen))
                    if isinstance(asked, RowsScan) and conn.link.wants_small_frames:
                        self._rows_max = self._rows_max or 1
                        asked = replace(asked, limit=min(asked.limit, self._rows_max))
                    elif isinstance(asked, RowsScan):
                        self._rows_max = None
                    await conn.send(asked, read.request)

    async def _receive(self, conn: NodeConnection) -> NoReturn:
        while True:
            for request, reply in await conn.receive():
                if request in self._sent:  # not a pong, and its caller still waits
                    result = self._result(conn, reply)
                    read = self._sent.pop(request)
                    read.end(result)
                    if self._rows_max and isinstance(reply, RowsReply) and isinstance(read.asked, RowsScan):
                        self._rows_max = _rows_that_fit(reply.page, self._rows_max)
            if conn.is_trickling and self._rows_max is None and self._is_scanning:
                raise ConnectionLost(f"the link to {conn.address} is too slow for whole pages")

    @property
    def _is_scanning(self) -> bool:
        return any(isinstance(read.asked, RowsScan) for read in self._sent.values())

    def _result(self, conn: NodeConnection, reply: WireMessage) -> ReadResult | LanyingError:
        """What the caller gets. Raises `ConnectionLost` if another node may do better."""
        if isinstance(reply, RowsReply):
            self._servers.seen.note(conn.welcome.lineage, reply.seq)
            if self._servers.seen.has_earlier_eras:
                self._servers.seen.confirm(row.seq for row in reply.page.rows)
            self._servers.last_problem = NO_PROBLEM
            self._failed.clear()
            self._backoff.reset()
            return ReadResult(reply.page, conn.welcome.lineage or ())
        if not isinstance(reply, Error):
            raise ConnectionLost(f"{conn.address} answered a read of a table with {reply.NAME}")
        if isinstance(error := reply.exception(), BadRequest | UnsupportedVersion):
            return error
        raise ConnectionLost(f"{conn.address}: {error.message}")


def _rows_that_fit(page: RowPage, rows_max: int) -> int:
    """The limit for the page after ``page``, which had the limit ``rows_max``."""
    size = sum(ROW_HEAD_BYTES + len(row.key) + len(row.value) + len(str(row.headers)) for row in page.rows)
    return max(1, min(GROWTH_MAX * rows_max, 2 * FRAME_BYTES * len(page.rows) // size)) if size else rows_max
