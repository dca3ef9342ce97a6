"""An MQTT server in front of several logs."""

from __future__ import annotations

import os
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from unittest import mock

import pytest_trio
import trio
from mqtt.server.mqtt_node import CLUSTER, MqttNode, running_node

from lanyinglog.errors import OutcomeUnknown, StorageFull
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.routes import LogRoute
from lanyinglog.limits import Limits
from lanyinglog.log.reader import LogReader
from lanyinglog.machine.commands import KIND_LOGS
from lanyinglog.machine.logs import encode_create, encode_logs
from lanyinglog.mqtt.leader.duties import run_mqtt_duties
from lanyinglog.mqtt.leader.shared_groups import SharedGroups
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.session.context import StoredContext
from support.log_cluster import log_cluster


class LeadersClient:
    """Stands in for the client through which the leader of ``main`` reaches the other ``logs``."""

    def __init__(self) -> None:
        self.logs, self.down, self.after_storing = {}, set(), lambda: None

    async def store_numbered(self, log, producer, number, runs, *, timeout):
        if log in self.down:
            raise OutcomeUnknown(f"{log} is down")
        batch = parse_batch(encode_batch(producer, number, runs))
        stored = await self.logs[log].service.proposer.submit(batch, received=trio.current_time()).wait()
        self.after_storing()
        return stored

    def leading(self):
        """Shared subscriptions need real clients, and are tested with real processes."""
        stack = ExitStack()
        stack.enter_context(mock.patch("support.log_cluster.run_mqtt_duties", partial(run_mqtt_duties, client=self)))
        stack.enter_context(mock.patch.object(SharedGroups, "run", mock.AsyncMock()))
        return stack


async def create_log(service, name: str, id: str = "") -> None:
    route = LogRoute(name, id or os.urandom(8).hex(), (f"{name}.>",), nodes=("n1",), port_offset=ord(name))
    await service.proposer.commit(KIND_LOGS, encode_logs("prepare", route.id, route.filters, True))
    await service.proposer.commit(KIND_LOGS, encode_create([route], {}, follows_cluster=True))


class Logs:
    """The logs ``a`` and ``b``, for ``a.>`` and ``b.>``. It stands in for the node's feeds and its own client."""

    def __init__(self, node: MqttNode, logs, leaders: LeadersClient) -> None:
        self.node, self.logs, self.down, self.full = node, logs, leaders.down, set()
        self.leaders, leaders.logs = leaders, logs
        self.contexts = {}
        for name, log in logs.items():
            self.contexts[name] = StoredContext(log.service, node.keys, "n1", CLUSTER, Limits())
            log.cluster.nursery.start_soon(self.contexts[name].notifier.run)
        node.log.cluster.nursery.start_soon(node.context.logs.run, self._open)
        node.server.context.writer._client = self

    async def create(self, name: str) -> None:
        await create_log(self.node.service, name)

    async def remove(self, name: str) -> None:
        service = self.node.service
        await service.proposer.commit(KIND_LOGS, encode_logs("remove", name, service.reader.routes.get(name).id))

    async def _open(self, route, *, task_status) -> None:
        await trio.sleep(0.02)
        while route.name in self.down:  # noqa: ASYNC110
            await trio.sleep(0.1)
        task_status.started(self.contexts[route.name])
        await trio.sleep_forever()

    async def get(self):
        return self

    async def publish_batch(self, messages, timeout):
        name = self.node.service.reader.routes.log_of_batch(one[0] for one in messages)
        if name in self.full:
            raise StorageFull("full")
        deadline = trio.current_time() + timeout
        while name in self.down:
            await trio.sleep(0.1)
            if trio.current_time() > deadline:
                raise OutcomeUnknown(f"{name} is down")
        await self._store(name, [encode_in_parts(one[0], *([value] for value in one[1:])) for one in messages])

    async def _store(self, name, runs) -> None:
        batch = parse_batch(encode_batch(os.urandom(16), 1, runs))
        await self.logs[name].service.proposer.submit(batch, received=trio.current_time()).wait()

    async def publish(self, topic: str, *payloads: bytes) -> None:
        await self._store(topic[0], [encode_in_parts(topic, payloads)])

    async def payloads(self, name: str) -> list[bytes]:
        return [one.payload for one in await self.logs[name].messages()]


@pytest_trio.trio_fixture
async def logs(monkeypatch):
    async with AsyncExitStack() as stack:
        timing, leaders = ElectionTiming(0.5, 5.0), LeadersClient()
        stack.enter_context(leaders.leading())
        node = await stack.enter_async_context(running_node())
        others = {name: (await stack.enter_async_context(log_cluster(1, timing=timing))).leader for name in "ab"}
        logs = Logs(node, others, leaders)
        is_down = lambda reader: any(logs.contexts[name].reader is reader for name in logs.down)  # noqa: E731
        monkeypatch.setattr(LogReader, "cut_off", property(is_down))
        await logs.create("a")
        yield logs
