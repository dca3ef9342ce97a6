"""Passes feeds on to the child processes of an edge, so that a node sends each log once to a machine.

The relay follows ``main``, and any other log while a child follows it. Children connect to its Unix socket, and speak
the same frames as to a node: `hello`, then `follow` and pings. Each has a sender of its own that reads the relay's
ring, so a frozen child holds up no other. Runs are passed on in the frames that they came in. The socket's directory is
what keeps other users out. An abstract socket has none, so there the relay asks who has connected.
"""

from __future__ import annotations

import os
import struct
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from lanyinglog.errors import LanyingError, NoLeader, ProtocolError, UnknownLog
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import Address
from lanyinglog.net.sockets import ENDS
from lanyinglog.remote.feed_sender import FeedSender
from lanyinglog.remote.node_link import OPEN_S_MAX, PeerCredentials, first_of
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.wire.connection import Connection, ConnectionRole, Received
from lanyinglog.wire.feed import FeedPing, Follow
from lanyinglog.wire.replies import ConnectionLimits, Error, Welcome
from lanyinglog.wire.requests import PROTOCOL_VERSION, Hello

RELAY_RING_BYTES_MAX = 16 << 20
"""For each log. It has to cover only the time for which a child lags."""
STATE_S_MAX = 2.0
"""How long a child's hello waits for the log's first state. It is less than `OPEN_S_MAX`."""
LINGER_S = 5.0
"""How long a log is still followed after its last child has left, who may be about to reconnect."""
_UCRED = struct.Struct("iII")  # the process, user and group


def is_abstract(path: Path) -> bool:
    """Whether a Unix socket of this name has no file."""
    return str(path).startswith("\0")


class FeedRelay:
    """Follows the cluster that has nodes at ``servers``, and passes its feeds on to child processes over a Unix socket.
    ``readers`` has the logs that it follows now.
    """

    def __init__(self, servers: Callable[[], Sequence[Address]], credentials: PeerCredentials) -> None:
        self._reader_of = partial(RemoteReader, credentials=credentials, ring_bytes_max=RELAY_RING_BYTES_MAX)
        self.main = self._reader_of(MAIN, servers)
        self.readers = {MAIN: self.main}
        self._users: Counter[str] = Counter()
        self._nursery: trio.Nursery

    async def run(self, path: Path, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves children at ``path``, which must not exist, until cancelled."""
        serve = self._serve_own_user if is_abstract(path) else self._serve
        with trio.socket.socket(trio.socket.AF_UNIX) as socket:
            await socket.bind(str(path))
            try:
                socket.listen()
                async with trio.open_nursery() as self._nursery:
                    self._nursery.start_soon(self.main.run)
                    await self._nursery.start(trio.serve_listeners, serve, [trio.SocketListener(socket)])
                    task_status.started()
            finally:
                if not is_abstract(path):
                    path.unlink(missing_ok=True)  # noqa: ASYNC240 (a cancelled task can't wait for a thread)

    async def _serve_own_user(self, stream: trio.SocketStream) -> None:
        _, user, _ = _UCRED.unpack(stream.getsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_PEERCRED, _UCRED.size))
        if user == os.geteuid():
            await self._serve(stream)

    async def _serve(self, stream: trio.SocketStream) -> None:
        wire = Connection(ConnectionRole.NODE)
        try:
            await self._serve_child(stream, wire)
        except* LanyingError as errors:
            # If a frame was cut off, the child takes this for a broken connection, which is as good.
            with suppress(*ENDS), trio.move_on_after(0.1):
                await stream.send_all(wire.send(Error.of(first_of(errors)), 0))
        except* ENDS:
            pass  # the child is gone

    async def _serve_child(self, stream: trio.SocketStream, wire: Connection) -> None:
        incoming = _Incoming(stream, wire)
        hello = (await incoming.next(OPEN_S_MAX)).message
        assert isinstance(hello, Hello)
        async with self._using(hello.log or MAIN) as reader:
            welcome = Welcome(PROTOCOL_VERSION, reader.view.node, reader.cluster, None, ConnectionLimits())
            await stream.send_all(wire.send(welcome, 0))
            request, follow = await incoming.next(OPEN_S_MAX)
            if not isinstance(follow, Follow) or follow.log != reader.name:
                raise ProtocolError(f"a relay serves only the feed of the hello's log, not {follow.NAME}")
            sender = FeedSender(  # without a pause, because the node has paced it
                request, follow, reader, stream.send_all, pause_s=0, frame_after=reader.frame_after
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(sender.run)
                while isinstance(ping := (await incoming.next()).message, FeedPing):
                    sender.ping(ping.sent_us)
                raise ProtocolError(f"a relay takes only pings after follow, not {ping.NAME}")

    @asynccontextmanager
    async def _using(self, name: str) -> AsyncIterator[RemoteReader]:
        if name not in self.readers:
            if self.main.routes.get(name) is None:
                raise UnknownLog(f"the cluster has no log {name!r}")
            self.readers[name] = self._reader_of(name, partial(self.main.servers_of, name))
            self._nursery.start_soon(self._follow_while_used, self.readers[name])
        reader = self.readers[name]
        self._users[name] += 1
        try:
            with trio.move_on_after(STATE_S_MAX):
                while not reader.has_state:
                    await reader.wait_changed()
            if (why := reader.why_behind) is not None:
                raise reader.problem or NoLeader(why)
            yield reader
        finally:
            self._users[name] -= 1

    async def _follow_while_used(self, reader: RemoteReader) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reader.run)
            unused = 0
            while unused < 2:
                await trio.sleep(LINGER_S / 2)
                unused = 0 if self._users[reader.name] else unused + 1
            del self.readers[reader.name], self._users[reader.name]
            nursery.cancel_scope.cancel()


class _Incoming:
    """A child's messages, one at a time."""

    def __init__(self, stream: trio.SocketStream, wire: Connection) -> None:
        self._stream, self._wire = stream, wire
        self._received: list[Received] = []

    async def next(self, within_s: float = float("inf")) -> Received:
        with trio.move_on_after(within_s):
            while not self._received:
                if not (data := await self._stream.receive_some()):
                    raise trio.BrokenResourceError("the child has closed its feed")
                self._received = list(self._wire.receive(data))
            return self._received.pop(0)
        raise ProtocolError(f"the child sent nothing for {within_s:g} s")
