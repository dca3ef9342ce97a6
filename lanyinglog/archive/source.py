"""What an archiver asks of the nodes of one log. Each method raises a `LanyingError`, and never waits for ever."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

import trio

from lanyinglog.client.backup import SILENCE_S, BackupSource, choose_source
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.node_search import open_first
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.errors import ConfigError, LanyingError, ProtocolError, Unavailable
from lanyinglog.net.address import Address
from lanyinglog.wire.backup import Backup, BackupEnd, BackupPart, EntriesEnd, EntriesPart, ReadEntries
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import Error, Welcome

ANSWER_S = 4.0
"""How long a node may send nothing before another is asked."""
End = TypeVar("End", BackupEnd, EntriesEnd)


class LogSource:
    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._failed = FailedServers()
        self._unfit: set[Address] = set()  # the nodes that were asked in vain since the last entries came

    @asynccontextmanager
    async def _connected(
        self, who: str, open: Callable[[], Awaitable[NodeConnection | None]]
    ) -> AsyncIterator[NodeConnection]:
        conn = None
        with trio.move_on_after(ANSWER_S):
            conn = await open()
        if conn is None:
            raise Unavailable(f"{who} of the log {self._servers.log} answers: {self._servers.nodes.explain()}")
        try:
            if conn.welcome.edge:
                raise ConfigError(f"{conn.address} is an edge, which stores nothing: give the nodes' addresses")
            yield conn
        except (ConnectionLost, LanyingError) as error:
            self._failed.note(conn.address)
            self._servers.nodes.forget_leader(conn.address)
            if isinstance(error, ConnectionLost):
                raise Unavailable(str(error)) from error
            raise
        finally:
            with trio.CancelScope(shield=True):
                await conn.aclose()

    async def confirm(self) -> tuple[EntriesEnd, Welcome]:
        """Asks a leader that a majority still follows where the log ends. Returns that, and the leader's welcome."""
        async with self._connected("no leader", self._servers.open_leader) as conn:
            self._failed.note(conn.address)  # so that entries are read from a follower
            end, _ = await _entries(conn, ReadEntries(confirm=True, log=self._servers.log))
            return end, conn.welcome

    async def read(self, *, era: str, after: int, commit: int, bytes_max: int) -> tuple[EntriesEnd, bytes]:
        """Reads packed entries after the index ``after`` from any node. There is at least one if ``commit`` is beyond
        it.
        """
        async with self._connected("no node", self._open_source) as conn:
            self._unfit.add(conn.address)
            end, packed = await _entries(conn, ReadEntries(after, bytes_max, commit, log=self._servers.log))
            if end.era != era or (after < commit and not packed):
                raise Unavailable(f"{conn.welcome.node} does not have entry {after + 1} of era {era}")
            if not packed:  # it may be cut off
                self._failed.note(conn.address)
            if packed or self._servers.nodes.leader is not None:
                self._unfit.clear()
            return end, packed

    async def _open_source(self) -> NodeConnection | None:
        """Connects to a follower, or else to the leader. Nodes that had no entries wait until the others were tried."""
        servers = self._servers
        await servers.locate()
        order = servers.nodes.zones.order(self._failed.ranks(servers.nodes.addresses), servers.nodes.given)
        unfit = self._unfit
        fit = [address for address in order if address not in unfit or address == servers.nodes.leader]
        self._unfit = set()  # if none of the others answers, all are tried next time
        if conn := await open_first(servers, fit or order, self._failed):
            self._unfit = unfit
        return conn

    async def choose(self) -> BackupSource:
        return await choose_source(self._servers, node=None, timeout=ANSWER_S)

    async def extent(self, source: BackupSource) -> EntriesEnd:
        async with self._connected("no node", partial(self._servers.try_open, source.address)) as conn:
            end, _ = await _entries(conn, ReadEntries(log=self._servers.log))
            return end

    async def copy(self, source: BackupSource, take: Callable[[BackupPart], Awaitable[None]]) -> None:
        """Streams the files of a node, no faster than ``take`` returns."""
        async with self._connected("no node", partial(self._servers.try_open, source.address)) as conn:
            await _stream(conn, Backup(source.commit, self._servers.log), take, BackupEnd, SILENCE_S)


async def _entries(conn: NodeConnection, asked: ReadEntries) -> tuple[EntriesEnd, bytes]:
    parts: list[bytes] = []

    async def take(part: EntriesPart) -> None:
        parts.append(part.content)

    end = await _stream(conn, asked, take, EntriesEnd, ANSWER_S)
    return end, b"".join(parts)


async def _stream(
    conn: NodeConnection, asked: WireMessage, take: Callable[..., Awaitable[None]], end: type[End], silence_s: float
) -> End:
    request = conn.new_request()
    await conn.send(asked, request)
    while True:
        with trio.move_on_after(silence_s) as silence:
            received = await conn.receive()
        if silence.cancelled_caught:
            raise ConnectionLost(f"{conn.address} has sent nothing for {silence_s:g} s")
        for id, reply in received:
            if id != request:
                continue
            if isinstance(reply, end):
                return reply
            if isinstance(reply, Error):
                raise reply.exception()
            if not isinstance(reply, BackupPart | EntriesPart):
                raise ProtocolError(f"{asked.NAME} was answered with {reply.NAME}")
            await take(reply)
