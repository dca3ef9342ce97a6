"""Concurrent calls share connections, and one that waits holds up no other. Virtual time."""

import os
from collections import defaultdict
from functools import partial

import pytest
import trio

import lanyinglog
from lanyinglog.client.network.pool import CONNECTIONS_MAX, LINGER_S
from lanyinglog.tasks.racing import gather
from lanyinglog.wire.concurrency import SMALL_REQUESTS_MAX
from lanyinglog.wire.replies import OperationReply
from lanyinglog.wire.requests import OperationRequest

pytestmark = pytest.mark.trio
CALLS = {
    "publish_once": lambda client: client.publish_once("name", [("t", "x")]),
    "publish_later": lambda client: client.publish_later("t", "x", delay=1),
    "newest_seq": lambda client: client.newest_seq(),
    "tables": lambda client: client.tables(),
    "topics": lambda client: client.topics(),
    "status": lambda client: client.status(),
    "logs": lambda client: client.logs(),
}


def answer_operations(nodes):
    """A listing is empty, and that of groups never comes."""
    answer_others = nodes.answer

    async def answer(stream, request):
        if not isinstance(request, OperationRequest):
            return await answer_others(stream, request)
        if request.verb == "groups":
            await trio.sleep_forever()
        return OperationReply({"rows": [], "more": False})

    nodes.answer = answer


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
async def test_200_calls_open_few_connections_and_leave_none(call, nodes, autojump_clock):
    answer_operations(nodes)
    nodes.round_trip_s = 0.06
    async with lanyinglog.connect(nodes.addresses) as client:
        await call(client)
        dials_before = len(nodes.streams)
        with trio.fail_after(1):
            await gather(*[partial(call, client)] * 200)
        assert len(nodes.streams) - dials_before <= 16
        await trio.sleep(LINGER_S + 1)
        assert not nodes.open_streams


async def test_a_thousand_delayed_messages_keep_to_the_limit_of_a_distant_leader(nodes, autojump_clock):
    nodes.round_trip_s = 0.5
    async with lanyinglog.connect(nodes.addresses[:1], timeout=10) as client:
        await gather(*[partial(CALLS["publish_later"], client)] * 1_000)
    assert max(stream.in_flight_max for stream in nodes.streams) == SMALL_REQUESTS_MAX
    assert len(nodes.streams) <= CONNECTIONS_MAX


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
async def test_calls_that_wait_at_the_leader_hold_up_no_other(call, nodes, autojump_clock):
    answer_operations(nodes)
    async with lanyinglog.connect(nodes.addresses) as client:
        async with trio.open_nursery() as waiting:
            for _ in range(64):
                waiting.start_soon(client.ask, "groups")
            await trio.sleep(5)
            with trio.fail_after(1.3):
                await call(client)
            waiting.cancel_scope.cancel()
        await trio.sleep(0.1)
        assert len(nodes.open_streams) <= 1, "closing is what ends the leader's work"


LARGE_CALLS = {
    "publish_once": lambda client: client.publish_once("import", [("t", os.urandom(100_000))]),
    "publish_later": lambda client: client.publish_later("t", os.urandom(100_000), delay=1),
}


@pytest.mark.parametrize("small_call", CALLS.values(), ids=CALLS)
@pytest.mark.parametrize("large_call", LARGE_CALLS.values(), ids=LARGE_CALLS)
@pytest.mark.parametrize("parts", [3, 100], ids=["few", "more than there are slots"])
async def test_no_large_call_of_its_client_overtakes_a_small_one(parts, large_call, small_call, nodes, autojump_clock):
    answer_operations(nodes)
    answer_at_once = nodes.answer
    uplinks = defaultdict(trio.StrictFIFOLock)
    stored = []

    async def answer_after_upload(stream, request):
        async with uplinks[stream]:
            await trio.sleep(len(getattr(request, "batch", b"")) / 200_000)
        return await answer_at_once(stream, request)

    async def import_part():
        await large_call(client)
        stored.append(1)

    nodes.answer = answer_after_upload
    async with lanyinglog.connect(nodes.addresses) as client, trio.open_nursery() as imports:
        for _ in range(parts):
            imports.start_soon(import_part)
        await trio.sleep(0.1)
        await small_call(client)
        assert not stored
        imports.cancel_scope.cancel()


@pytest.mark.parametrize("cancelled_at", [0.0005, 0.001, 0.0015, 0.002, 0.003])
async def test_a_cancelled_call_leaves_no_connection_open(cancelled_at, nodes, autojump_clock):
    async with lanyinglog.connect(nodes.addresses) as client:
        with trio.move_on_at(cancelled_at):
            await CALLS["publish_once"](client)
        await trio.sleep(LINGER_S + 1)
        assert not nodes.open_streams


async def test_a_call_that_gives_up_does_not_waste_the_handshake_of_another(nodes, autojump_clock):
    nodes.round_trip_s = 0.3
    async with lanyinglog.connect(nodes.addresses[:1]) as client, trio.open_nursery() as tasks:
        tasks.start_soon(CALLS["publish_once"], client)
        with pytest.raises(lanyinglog.NotSent):
            await client.publish_once("other", [("t", "x")], timeout=0.5)
    assert len(nodes.streams) == 1


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
async def test_a_call_works_in_the_clean_up_after_a_cancellation(call, nodes, autojump_clock):
    answer_operations(nodes)
    results = []
    with trio.move_on_after(1):
        async with lanyinglog.connect(nodes.addresses) as client:
            try:
                await call(client)
                await trio.sleep_forever()
            finally:
                with trio.CancelScope(shield=True):
                    results.append(await call(client))
    assert len(results) == 1
    assert not nodes.open_streams


async def test_a_call_in_flight_gets_its_reply_although_the_client_closes(nodes, autojump_clock):
    async def publish():
        results.append(await CALLS["publish_once"](client))

    nodes.round_trip_s = 0.1
    results = []
    async with trio.open_nursery() as tasks, lanyinglog.connect(nodes.addresses) as client:
        await publish()
        tasks.start_soon(publish)
        await trio.sleep(0.05)
    assert len(results) == 2


@pytest.mark.parametrize(("earlier_burst", "risked"), [(1, 1), (4, 4), (200, 24)])
async def test_a_burst_risks_few_calls_at_a_leader_that_has_frozen_unnoticed(
    earlier_burst, risked, nodes, autojump_clock
):
    async def is_stored():
        try:
            await client.publish_once("name", [("t", "x")], timeout=0.5)
        except lanyinglog.OutcomeUnknown:
            return False
        return True

    async with lanyinglog.connect(nodes.addresses) as client:
        await gather(*[is_stored] * earlier_burst)
        nodes.frozen.add(1)
        nodes.leader = 2
        await trio.sleep(3)
        assert sum(await gather(*[is_stored] * 200)) == 200 - risked


async def test_the_error_of_a_callback_reaches_the_call_and_spares_the_client(nodes, autojump_clock):
    nodes.kill(1, 2, 3)
    async with lanyinglog.connect(nodes.addresses, on_silence=lambda _: 1 / 0) as client:
        with pytest.RaisesGroup(ZeroDivisionError):
            await client.newest_seq()
        nodes.down.clear()
        assert await client.newest_seq() == 0
