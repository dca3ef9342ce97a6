"""A cluster with edges that serve MQTT."""

from __future__ import annotations

from functools import partial

import trio
import trio.testing
from remote.fed_cluster import CLUSTER, SECRET, FedCluster

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.limits import Limits
from lanyinglog.mqtt.protocol.packets import (
    V5,
)
from lanyinglog.mqtt.server.server import MqttServer
from lanyinglog.net.address import Address
from lanyinglog.remote.log import RemoteLog
from lanyinglog.remote.node_link import PeerCredentials
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.session.context import RemoteContext
from lanyinglog.session.registry import ClientInfo
from support.mqtt_client import PacketClient


class Server:
    """The MQTT server of ``context``."""

    is_open = True

    def __init__(self, context: RemoteContext, nursery: trio.Nursery) -> None:
        self.mqtt, self._nursery = MqttServer(context, nursery, None), nursery
        nursery.start_soon(context.notifier.run)

    def dial(self) -> PacketClient:
        ours, theirs = trio.testing.memory_stream_pair()
        self._nursery.start_soon(partial(self.mqtt.serve, theirs, ClientInfo("127.0.0.1:1"), is_open=self.is_open))
        return PacketClient(ours, V5)

    async def connect(self, client_id: str = "c", **options) -> PacketClient:
        return await self.dial().connect(client_id, **options)


class Edge(Server):
    """Its connections carry nothing while it is ``muted``, and bring nothing while it is ``deaf``."""

    def __init__(self, cluster: FedCluster, name: str) -> None:
        self._cluster, self._name = cluster, name
        self.is_deaf = self.is_muted = self.lacks_feed = False

    async def run(self, *, task_status) -> None:
        servers = [Address(name, 1) for name in self._cluster.logs.nodes]
        self.reader = RemoteReader("main", lambda: servers, PeerCredentials(SECRET), dial=self._dial)
        log = RemoteLog(self.reader, Limits())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.run)
            await self.reader.wait_state()
            context = RemoteContext(log, Authenticator(log, CLUSTER, is_open=True), self._name, CLUSTER, Limits())
            super().__init__(context, nursery)
            task_status.started(self)

    async def _dial(self, address):
        link = await self._cluster.dial(address)
        send, receive, sent = link.send, link.receive, set()

        async def held_send(message, request):
            sent.add(message.NAME)
            while self.is_muted:  # noqa: ASYNC110
                await trio.sleep(0.01)
            await send(message, request)

        async def held_receive():
            received = await receive()
            while self.is_deaf or (self.lacks_feed and "follow" in sent):  # noqa: ASYNC110
                await trio.sleep(0.01)
            return received

        link.send, link.receive = held_send, held_receive
        return link

    def kill(self) -> None:
        self._nursery.cancel_scope.cancel()


class Cluster:
    def __init__(self, fed: FedCluster) -> None:
        self.fed, self.logs = fed, fed.logs

    async def edge(self, name: str = "e") -> Edge:
        return await self.logs.nursery.start(Edge(self.fed, name).run)

    def node(self) -> Server:
        node = self.logs.followers[0]
        return Server(self.fed.contexts[node], self.fed._tasks[node])

    @property
    def sessions(self):
        return self.logs.leader.service.mqtt.sessions

    async def stored(self) -> list[bytes]:
        await self.logs.settled()
        return [one.payload for one in await self.logs.leader.messages()]
