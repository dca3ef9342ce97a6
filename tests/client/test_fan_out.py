"""How long the users of `fan_out` wait for servers that answer nothing, in virtual time."""

import pytest
import trio
import trio.lowlevel

from lanyinglog.archive.source import LogSource
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.client.requests.calls import ask_each
from lanyinglog.client.timing import Timing
from lanyinglog.net.address import Address

pytestmark = pytest.mark.trio
TIMEOUT_S = 1_000
ADDRESSES = [Address("127.0.0.1", port) for port in (1, 2, 3)]


def servers_with(nodes, statuses):
    """Three servers, of which those answer whose ports are in ``statuses``."""

    async def status(port):
        members = dict.fromkeys(("n1", "n2", "n3"), "voter")
        return {"node": f"n{port}", "term": 1, "members": members, **statuses[port]}

    nodes.status = status
    nodes.round_trip_s = 0
    nodes.frozen = {1, 2, 3} - statuses.keys()
    servers = Servers(ADDRESSES, log="main", timing=Timing())
    servers.timing_for = lambda _: Timing(connect_s=2 * TIMEOUT_S)
    return servers


@pytest.mark.parametrize(
    ("statuses", "waited_s"),
    [
        ({2: {}, 3: {"role": "leader"}}, Timing().connect_s),
        ({2: {}, 3: {}}, TIMEOUT_S),
        ({3: {"role": "leader"}}, TIMEOUT_S),
        ({2: {"term": 2}, 3: {"role": "leader"}}, TIMEOUT_S),
        ({2: {"peers": {"n1": {"connected": True}}}, 3: {"role": "leader"}}, TIMEOUT_S),
    ],
    ids=["quorum", "no leader", "no majority", "deposed leader", "a peer hears it"],
)
async def test_only_a_quorum_that_misses_a_node_ends_the_wait_for_it(statuses, waited_s, nodes, autojump_clock):
    answers, silent = await ask_each(servers_with(nodes, statuses), Servers.learn_members, TIMEOUT_S)
    assert (len(answers), len(silent)) == (len(statuses), 3 - len(statuses))
    assert trio.current_time() == pytest.approx(waited_s)


@pytest.mark.parametrize("port", [1, 2, 3])
async def test_readers_and_archivers_reach_the_only_survivor_at_once(port, nodes, autojump_clock):
    servers = servers_with(nodes, {port: {}})
    source = LogSource(servers)
    source._failed.note(ADDRESSES[port - 1])  # as for a leader, which is asked last
    with trio.fail_after(5 * servers.timing.head_start_s):
        assert (await servers.open_any(FailedServers())).address.port == port
        assert (await source._open_source()).address.port == port
