"""A client whose one address is a load balancer, which chooses a node for each connection."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.timing import Timing
from lanyinglog.net.address import Address

BALANCER = Address("127.0.0.1", 1)


@pytest.mark.trio
@pytest.mark.parametrize("advertised", ["127.0.0.1:2", str(BALANCER)], ids=["an inner address", "the balancer"])
async def test_it_connects_again_until_it_gets_the_leader(advertised, monkeypatch, autojump_clock):
    roles = iter(["follower", "follower", "leader"])

    async def open_conn(address, *_, **__):
        if address != BALANCER:
            raise ConnectionLost(f"{address} can't be reached")
        status = {"role": next(roles), "leader_client": advertised, "peers": {"n2": {"client": advertised}}}
        welcome = SimpleNamespace(leader_client=advertised, cluster="c", lineage=(), edge=False, node="n1")
        return SimpleNamespace(
            address=address,
            welcome=welcome,
            within=AsyncMock(return_value=status),
            aclose=AsyncMock(),
            greeting_s=0,
            routes_changed=False,
        )

    monkeypatch.setattr(NodeConnection, "open", open_conn)
    with trio.fail_after(2):
        conn = await Servers([BALANCER], log="main", timing=Timing()).open_leader()
    assert (await conn.within())["role"] == "leader"
