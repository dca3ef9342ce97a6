"""Requests to the leader share connections, but only while those are of use."""

from __future__ import annotations

import secrets

import anyio
import pytest
from client.loopback import QUICK, loopback
from support.client.scenarios import connect, go
from support.virtual_time import all_idle

from lanyinglog.client.network.pool import LINGER_S
from lanyinglog.errors import BadRequest, LanyingError, Outcome
from lanyinglog.wire.replies import NewestReply, OperationReply
from lanyinglog.wire.requests import Newest, OperationRequest


async def read(client, within_s=10):
    await client.ask_leader(Newest("main"), NewestReply, timeout=within_s)


async def write(client, within_s=10):
    await client.publish_once(secrets.token_hex(), [("a", b"x")], timeout=within_s)


async def refused(client):
    with pytest.raises(BadRequest):
        await client.ask_leader(OperationRequest("topics", {"after": 1}), OperationReply, timeout=10)


@pytest.mark.parametrize("call", [read, write, refused])
def test_requests_share_a_connection_that_closes_when_it_is_idle(cluster, backend, call):
    async def main():
        async with connect(cluster, 0) as client:
            for _ in range(10):
                await call(client)
            assert cluster.proxies[0].connections == 1
            await anyio.sleep(1.5 * LINGER_S)
            assert not cluster.proxies[0]._scopes
            await call(client)
        await all_idle()
        assert not cluster.proxies[0]._scopes

    go(backend, main)


@pytest.mark.parametrize("call", [read, write])
def test_nothing_is_sent_on_a_connection_that_the_node_has_closed(cluster, backend, call):
    async def main():
        async with connect(cluster, 0) as client:
            await call(client)
            cluster.proxies[0].refuses = True
            cluster.do(cluster.proxies[0].cut)
            await all_idle()
            with pytest.raises(LanyingError) as raised:
                await call(client, 0.3)
            assert raised.value.outcome is Outcome.DEFINITE

    go(backend, main)


@pytest.mark.parametrize("call", [read, write])
def test_a_frozen_leader_costs_one_wait_however_many_connections_it_has(backend, call):
    async def main():
        async with connect(cluster) as client:
            async with anyio.create_task_group() as tasks:
                for _ in range(10):
                    tasks.start_soon(call, client)
            cluster.do(cluster.proxies[0].freeze)
            cluster.lead(1)
            await call(client, 1.9 * QUICK.silence_s)

    with loopback(2) as cluster:
        go(backend, main)


def test_an_operation_that_cannot_be_retried_is_not_sent_to_a_frozen_node(cluster, backend):
    async def main():
        async with connect(cluster, 0, timeout=5) as client:
            await read(client)
            cluster.do(cluster.proxies[0].freeze)
            with pytest.raises(LanyingError) as raised:
                await client.ask("transfer", node=None)
            assert raised.value.outcome is Outcome.DEFINITE

    go(backend, main)
