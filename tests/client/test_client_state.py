"""What an application sees of its client's connections, and ``fail_fast_after``. Virtual time."""

import pytest
import trio

import lanyinglog
from lanyinglog import ClientState, FailureKind, NotSent, Unavailable
from lanyinglog.cli.outage_log import OutageLog
from lanyinglog.client.network.client_state import Need
from lanyinglog.errors import BadRequest, Busy, Forbidden, NoLeader
from lanyinglog.limits import FULL_ADVICE
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Hello

pytestmark = pytest.mark.trio


async def publish_in_block(client):
    async with client.publisher() as publisher:
        await publisher.send("t", "x")


WRITES = [
    lambda client: client.publish("t", "x"),
    lambda client: client.publish_once("name", [("t", "x")]),
    lambda client: client.publish_later("t", "x", delay=1),
    lambda client: client.table("rows").put("a", "x"),
    publish_in_block,
]
READS = [
    lambda client: client.table("rows").get("a"),
    lambda client: client.newest_seq(),
    lambda client: client.status(),
]


@pytest.mark.parametrize("fault", ["killed", "frozen"])
async def test_a_failover_is_one_change_there_and_one_back(fault, nodes, caplog, autojump_clock):
    states = []
    async with lanyinglog.connect(nodes.addresses, on_state=states.append) as client:
        assert client.state == ClientState("idle")
        await client.publish("t", "x")
        assert client.state == ClientState("connected")
        await client.table("rows").get("a")
        nodes.leader = 2
        if fault == "killed":
            nodes.kill(1)
        else:
            nodes.frozen.add(1)
        await client.publish("t", "x")
        await trio.sleep(60)
    assert [state.name for state in states] == ["connecting", "connected", "reconnecting", "connected", "closed"]
    assert states[2].cause.address == "127.0.0.1:1"
    outages = OutageLog()
    for state in states:
        outages.note(state)
    lost, back = caplog.messages
    assert "lost the cluster" in lost and "127.0.0.1:1" in lost and "again" in back


async def test_a_client_without_connections_is_idle_and_a_failing_callback_harms_nothing(nodes, caplog, autojump_clock):
    async with lanyinglog.connect(nodes.addresses, on_state=lambda _: 1 / 0) as client:
        await client.newest_seq()
        await trio.sleep(15)
        assert client.state == ClientState("idle")
    assert set(caplog.messages) == {"on_state has failed"}


async def test_a_client_that_all_nodes_refuse_is_unauthorized_until_one_accepts_it(nodes, monkeypatch, autojump_clock):
    async def refuse(*_):
        return Error.of(Forbidden("this certificate has no rights"))

    async with lanyinglog.connect(nodes.addresses, timeout=1) as client:
        with monkeypatch.context() as patch, pytest.raises(NotSent):
            patch.setattr(nodes, "reply_to", refuse)
            await client.publish("t", "x")
        assert (client.state.name, client.state.cause.kind) == ("unauthorized", FailureKind.UNAUTHORIZED)
        await client.publish("t", "x", timeout=5)
        assert client.state.name == "connected"


async def lose_cluster(client, nodes, fault):
    await client.publish_once("first", [("t", "x")])
    if fault == "killed":
        nodes.kill(1, 2, 3)
    elif fault == "frozen":
        nodes.frozen = {1, 2, 3}
    else:
        nodes.leader = None
    with pytest.raises(lanyinglog.LanyingError):
        await client.publish_once("second", [("t", "x")], timeout=2)
    await trio.sleep(3)


@pytest.mark.parametrize("fault", ["killed", "frozen"])
async def test_new_calls_fail_at_once_until_the_cluster_is_back(fault, nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses, fail_fast_after=3) as client:
        await lose_cluster(client, nodes, fault)
        assert client.state.name == "reconnecting"
        for calls, error in ((WRITES, NotSent), (READS, Unavailable)):
            for call in calls:
                with trio.fail_after(0.001), pytest.raises(error, match=r"has answered for \d s: 127"):
                    await call(client)
        nodes.down.clear()
        nodes.frozen.clear()
        await trio.sleep(8)
        for call in WRITES + READS:
            await call(client)


async def test_without_a_leader_only_the_calls_that_need_one_fail(nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses, fail_fast_after=3) as client:
        await lose_cluster(client, nodes, "no leader")
        with trio.fail_after(0.001), pytest.raises(NotSent, match="knows no leader"):
            await client.publish("t", "x")
        with trio.fail_after(0.001), pytest.raises(Unavailable, match="linearizable=False"):
            await client.table("rows").get("a")
        assert await client.table("rows").get("a", linearizable=False) is None


async def test_history_fails_fast_at_nodes_that_have_no_leader(nodes, autojump_clock):
    async def refuse(*_):
        return Error.of(NoLeader("this node has no contact with a leader"))

    nodes.leader = None
    nodes.answer = refuse
    async with lanyinglog.connect(nodes.addresses, timeout=4, fail_fast_after=3) as client:
        with pytest.raises(Unavailable, match="within 4 s"):
            await client.history("t")
        with trio.fail_after(0.001), pytest.raises(Unavailable):
            await client.history("t")


async def test_a_full_leader_fails_no_call_that_has_its_connection(nodes, autojump_clock):
    async def reply_when_full(stream, message):
        if isinstance(message, Hello) and stream.port == nodes.leader:
            return Error.of(Busy(FULL_ADVICE))
        return await reply_to(stream, message)

    async with lanyinglog.connect(nodes.addresses, timeout=4, fail_fast_after=3) as client:
        await client.publish("t", "x")
        reply_to, nodes.reply_to = nodes.reply_to, reply_when_full
        with pytest.raises(NotSent, match="connections_max"):
            await client.publish_once("name", [("t", "x")])
        assert (await client.publish("t", "x")).seq == 1


async def test_a_client_that_can_open_no_further_connection_uses_those_that_it_has(nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses, fail_fast_after=3) as client:
        await client.publish("t", "x")
        await client.table("rows").get("a")
        nodes.down = {1, 2, 3}
        with pytest.raises(NotSent):
            await client.publish_once("name", [("t", "x")], timeout=4)
        assert await client.table("rows").get("a") is None
        assert (await client.publish("t", "x")).seq == 1


async def test_an_answer_of_the_leader_ends_the_failing_of_reads(nodes, autojump_clock):
    """Otherwise an increment that has outlasted an outage could not read its sum."""
    async with lanyinglog.connect(nodes.addresses, fail_fast_after=3) as client:
        await lose_cluster(client, nodes, "killed")
        client._servers.note_served(Need.LEADER)
        client._servers.check_reachable(Need.ANY_NODE)


@pytest.mark.parametrize("fault", ["killed", "frozen", "restarted and frozen"])
@pytest.mark.parametrize("timeout", [0.2, 1])
async def test_a_client_whose_short_calls_all_fail_is_not_connected(fault, timeout, nodes, autojump_clock):
    states = []
    async with lanyinglog.connect(nodes.addresses, on_state=states.append) as client:
        await client.publish_once("first", [("t", "x")])
        if fault != "frozen":
            nodes.kill(1, 2, 3)
        if fault != "killed":
            nodes.down.clear()
            nodes.frozen = {1, 2, 3}
        for _ in range(10):
            await trio.sleep(0.3)
            with pytest.raises(lanyinglog.LanyingError):
                await client.publish_once("second", [("t", "x")], timeout=timeout)
        assert client.state.cause is not None
        nodes.down.clear()
        nodes.frozen.clear()
        await client.publish_once("third", [("t", "x")])
        await trio.sleep(5)
    assert [state.name for state in states] == ["connecting", "connected", "reconnecting", "connected", "closed"]


async def test_an_election_between_two_calls_changes_no_state(nodes, autojump_clock):
    states = []
    async with lanyinglog.connect(nodes.addresses, on_state=states.append) as client, trio.open_nursery() as calls:
        await client.publish_once("first", [("t", "x")])
        nodes.leader = None
        nodes.kill(1)
        await trio.sleep(0.1)
        calls.start_soon(client.publish_once, "second", [("t", "x")])
        await trio.sleep(1.5)
        nodes.leader = 2
    assert [state.name for state in states] == ["connecting", "connected", "closed"]


async def test_an_error_names_the_failure_of_the_leader_for_as_long_as_others_name_it(nodes, autojump_clock):
    nodes.kill(1)
    async with lanyinglog.connect(nodes.addresses[1:], timeout=6) as client:
        for _ in range(4):
            with pytest.raises(NotSent, match=r":1 can't be reached \(other nodes have named it as the leader\)"):
                await client.publish("t", "x")
        nodes.leader = None
        latest_failure = "knows no leader|:1 can't be reached$"  # whichever node was tried last
        with pytest.raises(NotSent, match=latest_failure):
            await client.publish("t", "x")


STREAMS = {
    "subscription": lambda client: client.subscribe("t", start="new"),
    "worker": lambda client: client.work("group", "t"),
    "watch": lambda client: client.table("rows").watch(),
}


@pytest.mark.parametrize("stream", STREAMS.values(), ids=STREAMS)
async def test_workers_and_subscriptions_keep_their_timeouts(stream, nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses, fail_fast_after=3) as client:
        await lose_cluster(client, nodes, "killed")
        with pytest.raises(Unavailable, match="within 30 s"):
            async with stream(client):
                pass


async def test_an_election_fails_no_call(nodes, autojump_clock):
    nodes.round_trip_s = 0.3
    async with lanyinglog.connect(nodes.addresses, fail_fast_after=3) as client, trio.open_nursery() as calls:
        await client.publish("t", "x")
        nodes.leader = None
        nodes.kill(1)
        for tenths in range(100):
            if tenths == 20:
                nodes.leader = 2
            calls.start_soon(client.publish_once, "name", [("t", "x")])
            await trio.sleep(0.1)
        assert client.state.name == "connected"


@pytest.mark.parametrize("seconds", [2.9, -1, "5", True, float("nan")])
async def test_a_time_that_an_election_could_exceed_is_refused(seconds):
    with pytest.raises(BadRequest, match="at least 3 seconds"):
        lanyinglog.connect("127.0.0.1:1", fail_fast_after=seconds)
