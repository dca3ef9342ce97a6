"""An edge changes the node of its feed without a handshake, which is slow while a stopped node's clients reconnect."""

from __future__ import annotations

import pytest
import trio
from remote.fed_cluster import FedCluster, fed_cluster

from lanyinglog.gateway.storing.own_writes import OwnWrites
from lanyinglog.log.reader import LogReader
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.remote.standby_links import CHECK_S

pytestmark = pytest.mark.trio
CROWDED_HANDSHAKE_S = 2.5


async def write_and_read(cluster: FedCluster, remote: RemoteReader) -> None:
    """Does what the web port does for a POST and then a GET. `NoLeader` would be the GET's 503."""
    seq = await cluster.publish("orders")

    async def newest_seq(log: str) -> int:
        return seq

    own_writes = OwnWrites(remote, newest_seq)
    await own_writes.wrote("main", seq)
    await own_writes.wait_to_read(remote)
    assert remote.last_seq == seq


def connected_nodes(cluster: FedCluster) -> list[str]:
    return sorted(wire.node.name for wire in cluster.wires if not wire.is_closed)


async def test_no_read_fails_while_the_nodes_of_the_feed_restart_one_by_one(autojump_clock):
    async with fed_cluster() as cluster:
        remote = await cluster.remote()
        nodes = set(cluster.logs.nodes.values())
        cluster.handshake_s = CROWDED_HANDSHAKE_S
        for _ in range(4):
            cluster.only(*nodes)
            await trio.sleep(2 * (CHECK_S + CROWDED_HANDSHAKE_S))
            assert connected_nodes(cluster) == sorted(cluster.logs.nodes)
            cluster.only(*nodes - {cluster.followed(remote)})
            await write_and_read(cluster, remote)


async def test_a_feed_that_every_node_has_refused_resumes_without_a_handshake(autojump_clock, monkeypatch):
    async with fed_cluster() as cluster:
        remote = await cluster.remote()
        await trio.sleep(2 * CHECK_S)
        cluster.handshake_s = CROWDED_HANDSHAKE_S
        with monkeypatch.context() as patch:
            patch.setattr(LogReader, "why_behind", "it has no contact with a leader")
            await trio.sleep(1.2)
            assert remote.problem is not None
        await write_and_read(cluster, remote)


async def test_a_silent_feed_moves_without_a_handshake(autojump_clock):
    async with fed_cluster() as cluster:
        remote = await cluster.remote()
        await trio.sleep(2 * CHECK_S)
        cluster.handshake_s = CROWDED_HANDSHAKE_S
        cluster.frozen.add(cluster.followed(remote))
        await write_and_read(cluster, remote)


async def test_a_standby_link_to_a_frozen_node_is_passed_over(autojump_clock):
    async with fed_cluster() as cluster:
        remote = await cluster.remote()
        await trio.sleep(2 * CHECK_S)
        others = set(cluster.logs.nodes.values()) - {cluster.followed(remote)}
        cluster.frozen.update(others - {cluster.logs.leader})
        cluster.only(*others)
        await trio.sleep(0.2)
        assert cluster.followed(remote) is cluster.logs.leader


@pytest.mark.parametrize("options", [{"is_slow": True}, {"messages": False}], ids=["slow link", "without messages"])
async def test_other_feeds_have_one_connection(autojump_clock, options):
    async with fed_cluster() as cluster:
        await cluster.remote(**options)
        await trio.sleep(2 * CHECK_S)
        assert len(connected_nodes(cluster)) == 1
