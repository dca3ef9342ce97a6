"""A client's subscriptions share connections, and none of them suffers for another."""

import os
from contextlib import AsyncExitStack
from functools import partial

import anyio
import pytest
from client import loopback
from support.client.scenarios import connect, go
from support.virtual_time import all_idle

from lanyinglog.client.network import subscription_pool
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.limits import Limits
from lanyinglog.tasks.racing import gather
from lanyinglog.wire.replies import Push


@pytest.fixture(autouse=True)
def four_on_a_connection(monkeypatch):
    monkeypatch.setattr(loopback, "LIMITS", Limits(connection_subscriptions_max=4))


async def subscribe_all(stack, client, count):
    subscriptions = [client.subscribe(f"user.{number}") for number in range(count)]
    return await gather(*(partial(stack.enter_async_context, subscription) for subscription in subscriptions))


async def assert_each_gets_its_own(client, subscriptions, text):
    await client.publish_batch([(f"user.{number}", f"{text} {number}") for number in range(len(subscriptions))])
    for number, subscription in enumerate(subscriptions):
        assert (await anext(subscription)).text == f"{text} {number}"


def slot_of(subscription):
    return subscription._only.reader._slot


def test_subscriptions_fill_connections_up_to_the_nodes_limit_and_the_last_closes_each(cluster, backend, monkeypatch):
    monkeypatch.setattr("lanyinglog.client.network.subscription_pool.LINGER_S", 0)

    async def main():
        async with connect(cluster) as client, connect(cluster) as writer:
            async with AsyncExitStack() as stack:
                subscriptions = await subscribe_all(stack, client, 10)
                assert cluster.proxies[0].connections == 3
                await assert_each_gets_its_own(writer, subscriptions, "tea")
            await all_idle()
            assert len(cluster.proxies[0]._scopes) == 1, "only the writer is left"

    go(backend, main)


def test_the_slot_of_an_ended_subscription_is_used_again(cluster, backend):
    async def main():
        async with connect(cluster) as client, client.subscribe("stays"):
            for _ in range(10):
                async with client.subscribe("leaves"):
                    pass
            assert cluster.proxies[0].connections == 1

    go(backend, main)


def test_a_subscription_that_is_not_read_holds_up_no_other_and_loses_nothing(cluster, backend):
    async def main():
        async with connect(cluster) as client, client.subscribe("t") as slow, client.subscribe("t") as quick:
            assert slot_of(slow).shared is slot_of(quick).shared
            for seq in range(1, 21):
                await client.publish("t", os.urandom(10_000))
                assert (await anext(quick)).seq == seq
            assert len(slot_of(slow)._unread) == 4
            assert [(await anext(slow)).seq for _ in range(20)] == list(range(1, 21))

    go(backend, main)


@pytest.mark.parametrize(
    ("message_bytes", "connections"),
    [
        pytest.param(20_000, 1, id="small runs, which credit limits"),
        pytest.param(400_000, 2, id="large runs, which move to another connection"),
    ],
)
def test_a_live_message_passes_a_replay_and_both_share_a_connection_afterwards(cluster, message_bytes, connections):
    count = 2_000_000 // message_bytes

    async def main():
        async with connect(cluster) as writer, connect(cluster) as client:
            for _ in range(count):
                await writer.publish("old", os.urandom(message_bytes))
            cluster.proxies[0].bytes_per_s = 1_000_000
            async with client.subscribe("live", start=count + 1) as live, client.subscribe("old") as replay:
                seqs = [(await anext(replay)).seq for _ in range(count // 2)]
                await writer.publish("live", "now")
                await anext(live)
                assert slot_of(replay)._unread_bytes < 100_000, "this much came before the live message"
                assert len({slot_of(live).shared, slot_of(replay).shared}) == connections

                await writer.publish("old", "newest")
                seqs += [(await anext(replay)).seq for _ in range(count + 1 - len(seqs))]
                assert seqs == [*range(1, count + 1), count + 2]
                with anyio.move_on_after(1):
                    await anext(replay)
                assert slot_of(replay).shared is slot_of(live).shared

    go("trio", main)


@pytest.mark.parametrize("fault", ["cut", "freeze", "cut_off"])
def test_each_subscription_resumes_at_another_node_and_they_still_share(three, backend, fault):
    async def main():
        async with connect(three, 1) as client, connect(three, 0) as writer, AsyncExitStack() as stack:
            subscriptions = await subscribe_all(stack, client, 10)
            await assert_each_gets_its_own(writer, subscriptions, "before")
            if fault == "cut_off":
                three.do(three.cut_off, 1)
            else:
                three.do(getattr(three.proxies[1], fault))
            await assert_each_gets_its_own(writer, subscriptions, "after")
            assert three.servers[1] not in {str(subscription.server) for subscription in subscriptions}
            assert len({slot_of(subscription).shared for subscription in subscriptions}) == 3

    go(backend, main)


def test_a_subscription_that_fails_at_a_node_moves_alone(three, backend):
    async def main():
        async with connect(three, 1) as client:
            await client.publish("t", b"old")
            three.nodes[1].damaged = 1
            async with client.subscribe("t", start=2) as live, client.subscribe("t") as replay:
                slot = slot_of(live)
                assert (await anext(replay)).payload == b"old"
                await client.publish("t", b"new")
                assert (await anext(live)).payload == b"new"
                assert slot_of(live) is slot
                assert replay.server != live.server

    go(backend, main)


def test_a_subscription_still_opens_if_the_one_that_was_connecting_is_cancelled(cluster, backend):
    async def main():
        async def give_up():
            with anyio.move_on_after(0.1):
                await client.subscribe("t").__aenter__()
            cluster.do(cluster.proxies[0].thaw)

        cluster.do(cluster.proxies[0].freeze)
        async with connect(cluster) as client, anyio.create_task_group() as tasks:
            tasks.start_soon(give_up)
            await all_idle()
            async with client.subscribe("user.0") as subscription:
                await assert_each_gets_its_own(client, [subscription], "tea")

    go(backend, main)


def test_a_connection_is_pinged_only_while_a_subscriber_waits(cluster):
    async def main():
        async with connect(cluster) as client, client.subscribe("t") as subscription:
            await anyio.sleep(2 * loopback.QUICK.silence_s)
            assert slot_of(subscription).shared.pongs == 0
            with anyio.move_on_after(2 * loopback.QUICK.silence_s):
                await anext(subscription)
            assert slot_of(subscription).shared.pongs > 0

    go("trio", main)


def test_frames_that_cost_no_credit_do_not_pile_up(cluster, monkeypatch):
    monkeypatch.setattr(subscription_pool, "UNREAD_BYTES_MAX", 1_000)

    async def main():
        async with connect(cluster) as client, client.subscribe("t") as subscription:
            slot = slot_of(subscription)
            for seq in range(100):
                slot._on_frame(Push(seq, seq + 1, 0, (), 0, purged=1))
            assert await slot.receive() == [Push(0, 100, 0, (), 0, purged=100)]
            with pytest.raises(ConnectionLost, match="credit"):
                for _ in range(100):
                    slot._on_frame(Push(0, 1, 0, (), 0))

    go("trio", main)


def test_reads_go_to_the_node_of_the_subscriptions(three):
    async def main():
        for _ in range(8):
            async with connect(three) as client, client.subscribe("t") as subscription:
                await client.table("orders").get("1")
                assert client._tables.linearizable_reader._shared.address == subscription.server

    go("trio", main)


def test_a_subscription_reuses_the_connection_of_one_that_has_just_ended(cluster, backend, monkeypatch):
    monkeypatch.setattr("lanyinglog.client.network.subscription_pool.LINGER_S", 60)

    async def main():
        async with connect(cluster) as client:
            await client.publish_batch([("a", b"1"), ("b", b"2")])
            used = set()
            for topic, payload in [("a", b"1"), ("b", b"2"), ("a", b"1")]:
                async with client.subscribe(topic) as messages:
                    assert (await anext(messages)).payload == payload
                    used.add(slot_of(messages).shared)
            assert len(used) == 1

    go(backend, main)
