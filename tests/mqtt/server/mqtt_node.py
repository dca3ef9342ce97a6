"""A real log of one node that serves MQTT within the test: its store is in memory, and so are its connections."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import trio
import trio.testing
from support.encoded_runs import encode_columns
from support.log_cluster import LogNode, log_cluster
from support.mqtt_client import PacketClient

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.format.batch import Message, encode_batch, parse_batch
from lanyinglog.limits import Limits
from lanyinglog.mqtt.protocol.packets import V5
from lanyinglog.mqtt.server.server import MqttServer
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.session.context import StoredContext
from lanyinglog.session.registry import ClientInfo, ClientRegistry

CLUSTER = "test"


class MqttNode:
    def __init__(self, log: LogNode, limits: Limits) -> None:
        self.log, self.service, self.writer, nursery = log, log.service, log.writer, log.cluster.nursery
        self.keys = Authenticator(self.service, CLUSTER)
        registry = ClientRegistry(limits.connections_max)
        self.context = StoredContext(self.service, self.keys, "n1", CLUSTER, limits, registry=registry)
        self.server = MqttServer(self.context, nursery, None)
        self.counts = self.server.context.counts
        self.is_open = True
        self._nursery = nursery
        for task in (self.context.notifier.run, self.keys.run):
            nursery.start_soon(task)

    def dial(self, version: int = V5, pair=trio.testing.memory_stream_pair, certificate=None) -> PacketClient:
        (ours, theirs), info = pair(), ClientInfo("127.0.0.1:1", certificate)
        self._nursery.start_soon(partial(self.server.serve, theirs, info, is_open=self.is_open))
        return PacketClient(ours, version)

    async def connect(self, client_id: str = "c", version: int = V5, **options) -> PacketClient:
        return await self.dial(version).connect(client_id, **options)

    async def publish(self, topic: str, *payloads: bytes, **columns) -> None:
        """Publishes one run, as a client of the native protocol does."""
        batch = encode_batch(os.urandom(16), 1, [encode_columns(topic, payloads, **columns)])
        await self.service.proposer.submit(parse_batch(batch), received=trio.current_time()).wait()

    async def stored(self) -> list[Message]:
        return await self.log.messages()

    async def refusals(self) -> list[dict]:
        rows, page = [], {"more": True}
        while page["more"]:
            page = await self.context.operations["mqtt_refusals"](rows[-1]["number"] if rows else None)
            rows += page["rows"]
        return rows

    async def payloads(self) -> list[bytes]:
        return [one.payload for one in await self.stored()]


@asynccontextmanager
async def running_node(**limits) -> AsyncIterator[MqttNode]:
    async with log_cluster(1, timing=ElectionTiming(0.5, 5.0)) as cluster:
        node = MqttNode(cluster.leader, Limits(**limits))
        await node.service.mqtt.wait_ready()
        yield node
