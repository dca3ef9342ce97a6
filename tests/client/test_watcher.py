"""A client keeps a silent connection until another answers, and pays little for noticing. Virtual time."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
from msgspec import structs

import lanyinglog
from lanyinglog.client.network.ping_turns import GROUPS_MAX
from lanyinglog.client.network.watcher import REDIAL_S, Watcher
from lanyinglog.wire.requests import Hello, Status

pytestmark = pytest.mark.trio


@asynccontextmanager
async def subscribed(nodes, count):
    """Yields the connections of ``count`` waiting subscriptions, which all lead to the first node."""

    async def read(task_status):
        async with client.subscribe("t") as messages:
            task_status.started()
            await anext(messages)

    async with lanyinglog.connect(nodes.addresses[:1]) as client, trio.open_nursery() as readers:
        for _ in range(count):
            await readers.start(read)
        yield nodes.open_streams
        readers.cancel_scope.cancel()


@pytest.mark.parametrize("count", [1, 10, 200])
async def test_an_idle_connection_adds_one_ping_in_30_s_to_the_nodes_stream(count, nodes, autojump_clock):
    async with subscribed(nodes, count) as streams:
        await trio.sleep(60)
        assert sum(len(stream.pinged_at) for stream in streams) <= 60 / 0.75 + 2 * count
        assert all(stream.pinged_at for stream in streams)
        assert nodes.open_streams == streams


@pytest.mark.parametrize("count", [1, 2, 100])
async def test_all_subscriptions_leave_a_frozen_node_after_one_wait(count, nodes, autojump_clock):
    async with subscribed(nodes, count) as streams:
        await trio.sleep(10)
        heard_at = max(at for stream in streams for at in stream.pinged_at)
        nodes.frozen.add(1)
        await trio.sleep(5)
        assert all(1.2 <= stream.closed_at - heard_at <= 1.37 for stream in streams)
        assert len(nodes.open_streams) == count
        assert len(nodes.streams) == 2 * count, "each continues on its spare connection"


@pytest.mark.parametrize(("count", "within_s"), [(2, 2.2), (100, 32)])
async def test_one_dead_connection_is_noticed_at_its_turn_and_spares_the_others(count, within_s, nodes, autojump_clock):
    async with subscribed(nodes, count) as streams:
        streams[-1].is_cut = True
        await trio.sleep(within_s)
        assert [stream for stream in streams if stream.is_closed] == [streams[-1]]


async def test_many_clients_of_one_process_share_their_pings_and_all_leave_a_frozen_node(nodes, autojump_clock):
    async with AsyncExitStack() as clients:
        for _ in range(80):
            streams = await clients.enter_async_context(subscribed(nodes, 1))
        await trio.sleep(15)
        assert sum(len(stream.pinged_at) for stream in streams) <= GROUPS_MAX * 21
        nodes.frozen.add(1)
        await trio.sleep(1.4)
        assert all(stream.is_closed for stream in streams)


async def test_a_client_for_which_nobody_waits_neither_pings_nor_checks(nodes, monkeypatch, autojump_clock):
    async with lanyinglog.connect(nodes.addresses) as client, client.subscribe("t"):
        await client.publish("t", "x")
        await client.table("rows").get("a")
        await trio.sleep(1)
        monkeypatch.setattr(Watcher, "_check", lambda *_: pytest.fail("an idle connection has a timer"))
        await trio.sleep(100)
        assert [stream.pinged_at for stream in nodes.open_streams] == [[], [], []]
        monkeypatch.undo()


async def test_a_reader_that_only_polls_leaves_a_frozen_node(nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses[:1]) as client, client.subscribe("t") as messages:
        nodes.frozen.add(1)
        for _ in range(10):
            with trio.move_on_after(0.05):
                await anext(messages)
            await trio.sleep(0.15)
        assert messages.server in nodes.addresses[1:]


async def test_silence_counts_only_from_when_a_reply_is_due(nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses) as client:
        await client.publish("t", "x")
        await trio.sleep(100)
        nodes.frozen.add(1)
        nodes.leader = 2
        began_at = trio.current_time()
        await client.publish("t", "x")
        assert 1.2 <= trio.current_time() - began_at <= 1.25


WRITES = {
    "publish": lambda client: client.publish("t", "x", timeout=2),
    "publish_once": lambda client: client.publish_once("name", [("t", "x")], timeout=2),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_a_silent_connection_is_kept_but_gets_no_new_write(write, nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses) as client:
        await write(client)
        [stream] = nodes.open_streams
        nodes.frozen = {1, 2, 3}
        with pytest.raises(lanyinglog.OutcomeUnknown):
            await write(client)
        with pytest.raises(lanyinglog.NotSent):
            await write(client)
        assert not stream.is_closed
        await trio.sleep(12)
        assert stream.is_closed


async def test_a_subscriptions_timeout_runs_while_its_connection_is_kept(nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses, timeout=3) as client, client.subscribe("t") as messages:
        nodes.frozen = {1, 2, 3}
        with pytest.raises(lanyinglog.Unavailable, match="within 3 s"):
            await anext(messages)
        assert trio.current_time() == pytest.approx(1.35 + 3, abs=0.2)


async def test_a_handshake_that_a_slow_node_is_about_to_finish_is_kept(nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses) as client:
        await client.publish("t", "x")
        dials_before = len(nodes.streams)
        nodes.greeting_s = 3.9
        nodes.leader = 2
        nodes.kill(1)
        await client.publish("t", "x", timeout=4)
        assert sorted(stream.port for stream in nodes.streams[dials_before:]) == [2, 3]


async def test_a_node_that_greets_at_once_but_answers_late_gets_its_time_until_another_leads(nodes, autojump_clock):
    async def reply_late(stream, message):
        if stream.port == 1 and not isinstance(message, Hello | Status):
            await trio.sleep(5)
        return await reply_to(stream, message)

    reply_to, nodes.reply_to = nodes.reply_to, reply_late
    async with lanyinglog.connect(nodes.addresses) as client:
        await client.publish("t", "x", timeout=9)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(client.publish, "t", "x")
            nodes.open_streams[0].is_cut = True
            await trio.sleep(2.5)
            nodes.frozen.add(1)
            nodes.leader = 2
            frozen_at = trio.current_time()
        assert trio.current_time() - frozen_at <= REDIAL_S


def serve_as_edges(nodes, delay_s_at):
    async def reply_as_edge(stream, message):
        if not isinstance(message, Hello | Status):
            await trio.sleep(delay_s_at(stream.port))
        nodes.leader = stream.port
        reply = await reply_to(stream, message)
        if isinstance(message, Hello):
            return structs.replace(reply, edge=True)
        return reply

    reply_to, nodes.reply_to = nodes.reply_to, reply_as_edge


@pytest.mark.parametrize(("all_stall_s", "timeout"), [(0.1, 1.3), (3, 3.7), (4, 21)])
async def test_a_client_leaves_an_edge_that_greets_but_stays_stalled(all_stall_s, timeout, nodes, autojump_clock):
    def delay_s_at(port):
        if trio.current_time() < all_stall_s:
            stalled.append(port)
        return 1_000 * (port == stalled[-1])

    stalled = []
    serve_as_edges(nodes, delay_s_at)
    async with lanyinglog.connect(nodes.addresses) as client:
        await client.publish("t", "x", timeout=timeout)
        assert stalled[-1] not in [stream.port for stream in nodes.open_streams]


async def test_a_client_tries_a_distant_edge_before_it_returns_to_a_stalled_one(nodes, autojump_clock):
    async def greet_later_from_afar(stream, message):
        if isinstance(message, Hello) and stream.port == 3:
            await trio.sleep(0.03)
        return await reply_to(stream, message)

    serve_as_edges(nodes, lambda port: 1_000 * (port != 3))
    reply_to, nodes.reply_to = nodes.reply_to, greet_later_from_afar
    async with lanyinglog.connect(nodes.addresses) as client:
        await client.publish("t", "x", timeout=2.6)
        assert [stream.port for stream in nodes.open_streams] == [3]


@pytest.mark.parametrize(("while_all_are_late", "afterwards"), [(1, 1), (4, 7)])
async def test_a_client_at_a_late_edge_tries_the_others_again(while_all_are_late, afterwards, nodes, autojump_clock):
    late = {1, 2, 3}
    serve_as_edges(nodes, lambda port: 5 * (port in late))
    async with lanyinglog.connect(nodes.addresses) as client:
        for _ in range(while_all_are_late):
            await client.publish("t", "x")
        late = {stream.port for stream in nodes.open_streams}
        for _ in range(afterwards):
            await client.publish("t", "x")
        assert late.isdisjoint(stream.port for stream in nodes.open_streams)


async def test_two_busy_connections_make_progress_while_all_edges_are_late(nodes, autojump_clock):
    async def repeat(call):
        for _ in range(15):
            acks.append(await call())

    acks = []
    serve_as_edges(nodes, lambda _: 5)
    async with lanyinglog.connect(nodes.addresses, timeout=20) as client, trio.open_nursery() as tasks:
        tasks.start_soon(repeat, lambda: client.publish("t", "x"))
        await trio.sleep(0.5)
        await repeat(lambda: client.publish_once("name", [("t", "x")]))
    assert len(acks) == 30


async def test_a_client_stays_with_a_late_edge_but_leaves_it_as_soon_as_it_freezes(nodes, autojump_clock):
    serve_as_edges(nodes, lambda _: delay_s)
    async with lanyinglog.connect(nodes.addresses) as client:
        delay_s = 10
        await client.publish("t", "x", timeout=14)
        assert len(nodes.streams) <= 3 + 3 * 2 + 4, "after three replacements, only the late edge is dialled"
        delay_s = 0
        for _ in range(3):
            await client.publish("t", "x")
            await trio.sleep(1)
        nodes.frozen.update(stream.port for stream in nodes.open_streams)
        await client.publish("t", "x", timeout=1.4)


async def test_a_leader_under_backpressure_keeps_its_connection(nodes, autojump_clock):
    async def reply_every_two_seconds(stream, message):
        if not isinstance(message, Hello | Status):
            await trio.sleep(2 - trio.current_time() % 2)
        return await reply_to(stream, message)

    reply_to, nodes.reply_to = nodes.reply_to, reply_every_two_seconds
    async with lanyinglog.connect(nodes.addresses) as client:
        for _ in range(30):
            await client.publish("t", "x")
    assert len(nodes.streams) < 30


@pytest.mark.parametrize("apart_s", [3, 10])
async def test_each_of_many_changes_of_network_costs_one_wait(apart_s, nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses) as client:
        for _ in range(6):
            await client.publish("t", "x", timeout=1.3)
            await trio.sleep(apart_s)
            await client.publish("t", "x")
            for stream in nodes.open_streams:
                stream.is_cut = True
    assert sum(stream.is_cut for stream in nodes.streams) == 6
