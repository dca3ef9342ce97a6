"""Three real logs that serve MQTT within a test, in virtual time. Each can be killed, restarted and cut off."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from unittest import mock

import anyio
import trio
import trio.testing
from support.log_cluster import LogCluster, LogNode, log_cluster
from support.mqtt_client import PacketClient

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.client.network import connection
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.limits import Limits
from lanyinglog.mqtt.protocol.packets import V5
from lanyinglog.mqtt.server.server import MqttServer
from lanyinglog.session.context import StoredContext
from lanyinglog.session.registry import ClientInfo
from lanyinglog.session.requests import serve_session

CLUSTER = "test"


class _AnyioStream(anyio.abc.ByteStream):
    def __init__(self, stream: trio.StapledStream, is_muted: Callable[[], bool]) -> None:
        self._stream, self._is_muted = stream, is_muted

    async def receive(self, max_bytes: int = 1 << 16) -> bytes:
        try:
            if arrived := await self._stream.receive_some(max_bytes):
                return bytes(arrived)
        except trio.ClosedResourceError:
            raise anyio.ClosedResourceError from None
        raise anyio.EndOfStream

    async def send(self, item: bytes) -> None:
        if self._is_muted():
            return
        try:
            await self._stream.send_all(item)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise anyio.BrokenResourceError from None

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        if not self._is_muted():
            await self._stream.aclose()


class MqttCluster:
    """``first`` and ``second`` were followers at the start."""

    logs: LogCluster
    first: LogNode
    second: LogNode

    def __init__(self) -> None:
        self.servers: dict[LogNode, MqttServer] = {}
        self._tasks: dict[LogNode, trio.Nursery] = {}
        self._dialled = self._muted = 0  # connections of workers

    async def serve(self, node: LogNode) -> None:
        keys = Authenticator(node.service, CLUSTER, is_open=True)
        context = StoredContext(node.service, keys, node.name, CLUSTER, Limits())
        async with trio.open_nursery() as self._tasks[node]:
            self.servers[node] = MqttServer(context, self._tasks[node], None)
            for part in (context.notifier, context.hub, context.coordinator, keys):
                self._tasks[node].start_soon(part.run)

    async def dial_native(self, address, *_) -> _AnyioStream:
        """For the nodes' own clients, which are the workers of shared subscriptions."""
        await trio.sleep(0.001)
        node = self.logs.nodes[address.host]
        if not node.is_alive:
            raise connection.ConnectionLost(f"{address} is down")
        ours, theirs = trio.testing.memory_stream_pair()
        self._tasks[node].start_soon(serve_session, theirs, self.servers[node].context.server)
        number = self._dialled = self._dialled + 1
        return _AnyioStream(ours, lambda: number <= self._muted)

    def dial(self, node: LogNode, version: int = V5, pair=trio.testing.memory_stream_pair) -> PacketClient:
        ours, theirs = pair()
        self._tasks[node].start_soon(partial(self.servers[node].serve, theirs, ClientInfo("127.0.0.1:1"), is_open=True))
        return PacketClient(ours, version)

    async def connect(self, node: LogNode, client_id: str = "c", version: int = V5, **options) -> PacketClient:
        return await self.dial(node, version).connect(client_id, **options)

    @property
    def leader(self) -> LogNode:
        return self.logs.leader

    @property
    def keys(self) -> Authenticator:
        return self.servers[self.leader].context.server.authenticator

    async def ask(self, verb: str, **arguments):
        return await self.servers[self.leader].context.server.operations[verb](**arguments)

    def deafen(self, node: LogNode) -> None:
        """What ``node`` sends is committed, but it does not learn that."""
        self.logs.drops = lambda sender, receiver, message: receiver is node

    def freeze(self, node: LogNode) -> None:
        """Kills ``node``, but the connections that workers have opened so far stay open and silent."""
        self._muted = self._dialled
        self.kill(node)

    def heal(self) -> None:
        self.logs.isolate(None)

    def kill(self, node: LogNode) -> None:
        node.kill()
        self.heal()

    async def restart(self, node: LogNode) -> None:
        node.start()
        await self.logs.settled()

    async def publish(self, *runs) -> None:
        """Publishes a batch, as a client of the native protocol does."""
        batch = parse_batch(encode_batch(os.urandom(16), 1, runs))
        await self.leader.service.proposer.submit(batch, received=trio.current_time()).wait()

    async def stored(self, *filters: str) -> list[bytes]:
        """The payloads in the log, once all living nodes have the same."""
        await self.logs.settled()
        return [one.payload for one in await self.leader.messages(*filters)]


@asynccontextmanager
async def mqtt_cluster() -> AsyncIterator[MqttCluster]:
    cluster = MqttCluster()
    with mock.patch.object(connection, "_open_stream", cluster.dial_native):
        async with log_cluster(serve=cluster.serve) as cluster.logs:
            cluster.first, cluster.second = cluster.logs.followers
            yield cluster
