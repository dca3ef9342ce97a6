"""Questions, silence and retries of a link to a node, in virtual time."""

from __future__ import annotations

from contextlib import aclosing
from functools import partial

import pytest
import trio
from remote.fed_cluster import SECRET, FedCluster, fed_cluster

from lanyinglog.errors import BadRequest, LanyingError, NoLeader, OutcomeUnknown
from lanyinglog.net.address import Address
from lanyinglog.remote import lookups
from lanyinglog.remote.feed_client import FeedClient
from lanyinglog.remote.forward_queue import ForwardQueue
from lanyinglog.remote.leader_link import LeaderLink
from lanyinglog.remote.node_link import NodeLink, PeerCredentials, Silence, keep_connected
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.wire.frames import REQUEST_MAX
from lanyinglog.wire.replies import StatusReply
from lanyinglog.wire.requests import OperationRequest, Ping, Status

pytestmark = pytest.mark.trio
STATUS = Status("main")
BOTH_SPEEDS = pytest.mark.parametrize(("is_slow", "patience"), [(False, 1), (True, 10)], ids=["usual", "slow link"])


async def dial_leader(cluster: FedCluster, *, is_slow: bool = False) -> NodeLink:
    return await cluster.dial(Address(cluster.logs.leader.name, 1), PeerCredentials(SECRET, is_slow=is_slow))


def freeze_only(cluster: FedCluster, wire) -> None:
    """Makes one connection lose what is sent on it, while the others to its node go on."""
    wire.node = object()
    cluster.frozen.add(wire.node)


async def test_ask_returns_the_reply_to_its_own_request_and_raises_an_error_reply(autojump_clock):
    async with fed_cluster(1) as cluster:
        link = await dial_leader(cluster)
        await link.send(Ping(), link.new_request())
        assert isinstance(await link.ask(STATUS, within_s=1), StatusReply)
        with pytest.raises(BadRequest):
            await link.ask(OperationRequest("edge_report"), within_s=1)


async def test_request_ids_wrap_around_without_0(autojump_clock):
    async with fed_cluster(1) as cluster:
        link = await dial_leader(cluster)
        link._last_request = REQUEST_MAX - 1
        assert [link.new_request() for _ in range(3)] == [REQUEST_MAX, 1, 2]


@BOTH_SPEEDS
async def test_ask_gives_up_on_a_frozen_node(autojump_clock, is_slow, patience):
    async with fed_cluster(1) as cluster:
        link = await dial_leader(cluster, is_slow=is_slow)
        cluster.frozen.add(cluster.logs.leader)
        asked_at = trio.current_time()
        with pytest.raises(NoLeader, match=f"did not answer within {2 * patience} s"):
            await link.ask(STATUS, within_s=2)
        assert trio.current_time() - asked_at == pytest.approx(2 * patience)


@BOTH_SPEEDS
async def test_silence_is_a_number_of_ticks_in_a_row_while_a_reply_is_due(autojump_clock, is_slow, patience):
    async with fed_cluster(1) as cluster:
        link = await dial_leader(cluster, is_slow=is_slow)
        silence = Silence(link, 4)
        assert [silence.count_tick(0.5) for _ in range(3)] == [1, 2, 3]
        await link.ask(STATUS, within_s=1)
        assert [silence.count_tick(0.5) for _ in range(2)] == [0, 1]
        assert silence.count_tick(0.5, is_reply_due=False) == 0
        await trio.sleep(60)  # as if this process were paused
        for ticks in range(1, 4 * patience):
            assert silence.count_tick(0.5) == ticks
        with pytest.raises(NoLeader, match=f"was silent for {2 * patience} s"):
            silence.count_tick(0.5)


async def test_a_refused_connection_is_tried_again_after_each_pause(autojump_clock):
    failures: list[tuple[float, str]] = []
    async with fed_cluster(1) as cluster:
        cluster.only()
        began_at = trio.current_time()

        async def attempt() -> None:
            await dial_leader(cluster)
            scope.cancel()

        async def recover(error: LanyingError) -> None:
            failures.append((round(trio.current_time() - began_at), error.message))
            if len(failures) == 3:
                cluster.only(cluster.logs.leader)
            await trio.sleep(2)

        with trio.CancelScope() as scope:
            await keep_connected(attempt, recover)
        assert failures == [(at, f"{cluster.logs.leader.name}:1 can't be reached") for at in (0, 2, 4)]
        assert len(cluster.wires) == 1


@pytest.mark.parametrize(
    ("handshake_s", "down_s", "fed_by_s"), [(1.5, 99, 1.8), (99, 0.5, 1.3)], ids=["a busy node", "a frozen node"]
)
async def test_a_feed_waits_for_a_slow_node_and_meanwhile_dials_one_that_was_down(
    autojump_clock, handshake_s, down_s, fed_by_s
):
    async with fed_cluster(1) as cluster, trio.open_nursery() as nursery:
        slow, down, began = Address("slow", 1), Address("down", 1), trio.current_time()

        async def dial(address: Address) -> NodeLink:
            if address == slow:
                await trio.sleep(handshake_s)
            elif trio.current_time() - began < down_s:
                raise NoLeader("Connection refused")
            return await dial_leader(cluster)

        remote = RemoteReader("main", lambda: [slow, down], PeerCredentials(SECRET), dial=dial)
        nursery.start_soon(remote.run)
        with trio.fail_after(60):
            await remote.wait_state()
        assert trio.current_time() - began < fed_by_s
        nursery.cancel_scope.cancel()


async def remote_with_slow_handshakes(cluster: FedCluster, handshake_s: float) -> RemoteReader:
    async def dial(address: Address) -> NodeLink:
        await trio.sleep(handshake_s)
        return await cluster.dial(address)

    servers = [Address(name, 1) for name in cluster.logs.nodes]
    remote = RemoteReader("main", lambda: servers, PeerCredentials(SECRET), dial=dial)
    cluster.logs.nursery.start_soon(remote.run)
    await remote.wait_state()
    return remote


async def assert_stays_in_contact(remote: RemoteReader) -> None:
    for _ in range(30):
        assert not remote.cut_off
        await trio.sleep(0.1)
    assert remote.problem is None


@pytest.mark.parametrize("size", [1, 3])
async def test_a_feed_outlasts_a_pause_of_its_node_while_handshakes_are_slow(autojump_clock, monkeypatch, size):
    monkeypatch.setattr(FeedClient, "_needs_standby", lambda _: False)  # as for the feeds of other logs
    async with fed_cluster(size) as cluster:
        remote = await remote_with_slow_handshakes(cluster, 1.8)
        for _ in range(3):
            cluster.paused.add(cluster.followed(remote))
            await trio.sleep(1.2)
            assert "was silent" in remote.problem.message
            cluster.paused.clear()
            await assert_stays_in_contact(remote)
        assert remote.statistics().reconnects == 0
        open_wires = [wire for wire in cluster.wires if not wire.is_closed]
        assert len(open_wires) == 1


async def test_the_dialling_goes_on_when_a_node_ends_its_feed_after_a_pause(autojump_clock):
    async with fed_cluster() as cluster:
        remote = await remote_with_slow_handshakes(cluster, 1.0)
        node = cluster.followed(remote)
        cluster.paused.add(node)
        await trio.sleep(1.5)
        cluster.paused.clear()
        cluster.only(*(other for other in cluster.logs.nodes.values() if other is not node))
        await assert_stays_in_contact(remote)
        assert remote.statistics().reconnects == 1


async def test_a_feed_on_a_dead_connection_resumes_on_the_first_new_one(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote()
        freeze_only(cluster, cluster.wires[-1])
        frozen_at = trio.current_time()
        await cluster.publish("orders")
        await remote.wait_beyond(0)
        assert trio.current_time() - frozen_at < 0.9
        assert len(cluster.wires) == 2


async def test_a_bug_in_a_task_ends_the_retries_even_beside_a_broken_connection(autojump_clock):
    async def attempt() -> None:
        raise ExceptionGroup("tasks", [NoLeader("broken"), KeyError("bug")])

    async def recover(error: LanyingError) -> None:
        pytest.fail(f"it went on after {error}")

    with pytest.raises(ExceptionGroup) as raised:
        await keep_connected(attempt, recover)
    assert [type(one) for one in raised.value.exceptions] == [KeyError]


async def test_cancellation_is_no_failure_of_the_connection(autojump_clock):
    failures: list[LanyingError] = []

    async def attempt(cluster: FedCluster) -> None:
        async with aclosing(await dial_leader(cluster)) as link:
            cluster.frozen.add(cluster.logs.leader)
            await link.ask(STATUS, within_s=10)

    async def recover(error: LanyingError) -> None:
        failures.append(error)

    async with fed_cluster(1) as cluster:
        with trio.move_on_after(5):
            await keep_connected(partial(attempt, cluster), recover)
        assert (failures, len(cluster.wires)) == ([], 1)


async def test_a_cancelled_feed_closes_its_connection(autojump_clock):
    async with fed_cluster(1) as cluster:
        nursery = cluster.logs.nursery
        async with trio.open_nursery() as cluster.logs.nursery:
            await cluster.remote()
            cluster.logs.nursery.cancel_scope.cancel()
        cluster.logs.nursery = nursery
        (wire,) = cluster.wires
        with pytest.raises(trio.ClosedResourceError):
            await wire.send_all(b"x")


@BOTH_SPEEDS
async def test_a_forwarded_request_on_a_silent_connection_is_unknown_and_the_next_gets_a_new_one(
    autojump_clock, is_slow, patience
):
    async with fed_cluster(1) as cluster:
        queue = ForwardQueue(unanswered_max=8, queued_max=8, queued_bytes_max=1000)
        link = LeaderLink(await cluster.remote(is_slow=is_slow), queue)
        cluster.logs.nursery.start_soon(link.run)
        outcomes, arrived = trio.open_memory_channel(1)

        async def forward():
            link.submit(STATUS, 10, outcomes.send_nowait)
            return await arrived.receive()

        assert isinstance(await forward(), StatusReply)
        freeze_only(cluster, cluster.wires[-1])
        frozen_at = trio.current_time()
        assert isinstance(await forward(), OutcomeUnknown)
        assert 3 * patience <= trio.current_time() - frozen_at <= 3 * patience + 0.6
        assert isinstance(await forward(), StatusReply)
        assert len(cluster.wires) == 3  # the feed has kept its own


@BOTH_SPEEDS
async def test_a_lookup_on_a_silent_connection_is_repeated_on_a_new_one(autojump_clock, is_slow, patience):
    async with fed_cluster(1) as cluster:
        await cluster.publish("orders")
        remote = await cluster.remote(is_slow=is_slow)
        read = partial(remote.read, after=0, filters=[">"], messages_max=1, bytes_max=1000)
        assert (await read()).through == 1
        freeze_only(cluster, cluster.wires[-1])
        await trio.sleep(40)
        assert len(cluster.wires) == 2  # no reply was due
        asked_at = trio.current_time()
        assert (await read()).through == 1
        assert trio.current_time() - asked_at == pytest.approx(3 * patience, abs=2 * lookups.TICK_S)
        assert len(cluster.wires) == 3
