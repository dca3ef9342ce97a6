"""A ping is answered while other requests of its connection wait, and brings idle subscriptions up to date."""

from __future__ import annotations

import pytest
import trio
import trio.testing
from session.harness import NEW, PLENTY, Sessions, batch, fill, open_sessions, socket_pair
from support.memory_service import MemoryLogService

from lanyinglog.limits import Limits
from lanyinglog.session import hub
from lanyinglog.session.connection import PING_PROGRESS_S
from lanyinglog.wire.replies import NewestReply, Pong, Push, Subscribed, Unsubscribed
from lanyinglog.wire.requests import Credit, Newest, Origin, Ping, Start, Subscribe, Unsubscribe

pytestmark = pytest.mark.trio
LAST_TWO = Subscribe(("t",), Start(Origin.LAST, 2), 1, PLENTY)


def slow_log():
    """A log with three messages, whose searches wait for the event."""
    service, go_on = MemoryLogService(), trio.Event()
    fill(service, [batch(number) for number in (1, 2, 3)])

    def slowly(function):
        async def call(*arguments):
            await go_on.wait()
            return await function(*arguments)

        return call

    service.seq_of_last, service.newest_seq = slowly(service.seq_of_last), slowly(service.newest_seq)
    return service, go_on


@pytest.mark.parametrize(("slow", "reply"), [(LAST_TWO, Subscribed), (Newest(), NewestReply)])
async def test_a_ping_passes_a_slow_request(slow, reply):
    service, go_on = slow_log()
    async with open_sessions(service) as at:
        client = await at.client()
        await client.send(slow, 7)
        assert await client.is_served()
        go_on.set()
        await client.expect(reply, 7)


async def test_credit_counts_while_the_start_is_searched():
    service, go_on = slow_log()
    async with open_sessions(service) as at:
        client = await at.client()
        await client.send(LAST_TWO, 7)
        await client.send(Credit(1, 1), 7)
        assert await client.is_served()
        go_on.set()
        assert (await client.expect(Subscribed, 7)).next_seq == 2
        while (await client.expect(Push, 7)).through < 3:
            pass


async def test_a_subscription_has_its_id_and_its_slot_while_its_start_is_searched():
    service, go_on = slow_log()
    async with open_sessions(service, limits=Limits(connection_subscriptions_max=1)) as at:
        client = await at.client()
        for request in (7, 7, 8):
            await client.send(LAST_TWO, request)
        await client.expect_error("bad_request", 7)
        await client.expect_error("busy", 8)
        await client.send(Unsubscribe(), 7)
        assert await client.is_served()
        go_on.set()
        await client.expect(Subscribed, 7)
        while isinstance(last := (await client.receive()).message, Push):
            pass
        assert last == Unsubscribed()
        await client.subscribe(start=NEW)


async def test_a_ping_brings_progress_although_the_hub_is_busy_with_others(autojump_clock, monkeypatch):
    monkeypatch.setattr(hub, "PROGRESS_PAUSE_S_MIN", 1_000)
    monkeypatch.setattr(Sessions, "pair", staticmethod(socket_pair))
    service = MemoryLogService()
    async with open_sessions(service) as at:
        client = await at.client()
        reader = await client.subscribe("quiet")
        await trio.sleep(PING_PROGRESS_S)
        fill(service, [batch(1)])
        assert (await reader.push()).through == 1
        fill(service, [batch(2)])
        await trio.sleep(2)
        await client.send(Ping(), 9)
        assert (await reader.push()).through == 2
        await client.expect(Pong, 9)
        fill(service, [batch(3)])
        await trio.sleep(2)
        assert await client.is_served(), "not with every ping"


async def test_a_subscriber_that_asks_for_it_gets_its_later_progress_rarely(autojump_clock, monkeypatch):
    monkeypatch.setattr(Sessions, "pair", staticmethod(socket_pair))
    service = MemoryLogService()
    async with open_sessions(service) as at:
        client = await at.client()
        await client.ask(Subscribe(("quiet",), NEW, PLENTY, PLENTY, progress_s=25), 7, Subscribed)
        for number in range(1, 31):
            fill(service, [batch(number)])
            await trio.sleep(1)
        assert (await client.expect(Push, 7)).through <= 2
        assert (await client.expect(Push, 7)).through >= 25
