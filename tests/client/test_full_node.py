"""A node that has reached ``connections_max`` is reported as full, and still answers its operators."""

from contextlib import AsyncExitStack, aclosing
from types import SimpleNamespace

import pytest
from client import loopback
from support.client.scenarios import connect, go

from lanyinglog.client.arguments import parse_servers
from lanyinglog.client.network.connection import NodeConnection, using_reserve
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.diagnostics.checks import check_connections, check_quorum
from lanyinglog.diagnostics.node_table import silent_row
from lanyinglog.diagnostics.quorum import NO_RESPONSE, NOT_RUNNING
from lanyinglog.diagnostics.reports import node_row
from lanyinglog.errors import NotSent
from lanyinglog.limits import RESERVED_CONNECTIONS, Limits

RELEASED_REFUSAL = (
    "this node already serves 9 clients, its limit: try another node, retry later, or raise connections_max"
)


@pytest.fixture(autouse=True)
def four_connections(monkeypatch):
    monkeypatch.setattr(loopback, "LIMITS", Limits(connections_max=4))


async def occupy(stack, server, count):
    [address] = parse_servers(server)
    for _ in range(count):
        await stack.enter_async_context(aclosing(await NodeConnection.open(address, loopback.PATIENT)))


def test_a_publish_names_the_full_leader_whichever_server_was_asked_last(three):
    async def main():
        async with AsyncExitStack() as stack, connect(three) as client:
            await occupy(stack, three.servers[0], 4)
            three.proxies[2].refuses = True
            for _ in range(5):
                with pytest.raises(NotSent, match=f"{three.servers[0]} .* connections_max"):
                    await client.publish("t", b"x", timeout=0.1)

    go("trio", main)


def test_the_reserve_is_bounded_and_only_for_those_who_ask(cluster):
    async def main():
        [server] = cluster.servers
        async with AsyncExitStack() as stack:
            await occupy(stack, server, 4)
            with pytest.raises(ConnectionLost, match="connections_max"):
                await occupy(stack, server, 1)
            with using_reserve():
                await occupy(stack, server, RESERVED_CONNECTIONS)
                with pytest.raises(ConnectionLost, match="connections_max"):
                    await occupy(stack, server, 1)

    go("trio", main)


@pytest.mark.parametrize(
    ("others", "is_lost"),
    [
        ((None, None), False),
        ((None, NOT_RUNNING), False),
        ((NO_RESPONSE, NO_RESPONSE), False),
        ((NOT_RUNNING, NOT_RUNNING), True),
    ],
)
def test_a_refusal_is_no_lost_vote(others, is_lost):
    rows = [silent_row("n1", None, RELEASED_REFUSAL)]
    for node, why in zip(("n2", "n3"), others, strict=True):
        if why is None:
            rows.append(node_row({"node": node, "client": None, "role": "follower", "term": 1}))
        else:
            rows.append(silent_row(node, None, why))
    [quorum] = check_quorum(rows)
    assert ("no quorum" in quorum.found, "takeover" in quorum.advice) == (is_lost, is_lost)
    assert [finding.node for finding in check_connections(rows, [])] == ["n1"]


@pytest.mark.parametrize(("connections", "verdicts"), [(700, []), (900, [True]), (999, [False]), (1_001, [False])])
def test_a_node_is_named_before_it_has_reached_its_limit(connections, verdicts):
    report = SimpleNamespace(node="n1", health={"connections": connections, "connections_max": 1_000})
    assert [finding.ok for finding in check_connections([], [report])] == verdicts
