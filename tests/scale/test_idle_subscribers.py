"""Subscribers of other topics add no work to a publish, a ping or a page of clients."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from session.harness import NEW, batch, fill, open_sessions
from support.memory_service import MemoryLogService
from support.work_count import counting_lines

from lanyinglog.limits import Limits
from lanyinglog.log.notifier import Notifier
from lanyinglog.session import hub
from lanyinglog.session.registry import ClientInfo, ClientRegistry

pytestmark = pytest.mark.trio


@asynccontextmanager
async def idle_subscribers(count):
    service = MemoryLogService()
    async with open_sessions(service, limits=Limits(connection_subscriptions_max=count)) as at:
        others = await at.client()
        for number in range(1, count + 1):
            await others.subscribe(f"user.{number}" + ".>" * (number % 2), start=NEW, request=number)
        reader = await (await at.client()).subscribe("user.anna", start=NEW)
        await trio.sleep(3)  # the hub looks at new subscribers within 2 s
        yield service, reader


async def test_ten_times_the_idle_subscribers_add_no_work_to_a_delivery_and_a_ping(autojump_clock):
    lines = []
    for count in (50, 500):
        async with idle_subscribers(count) as (service, reader):
            with counting_lines() as work:
                fill(service, [batch(1, "user.anna")])
                assert len(await reader.messages(1)) == 1
                assert await reader.client.is_served()
                await trio.sleep(hub.PROGRESS_PAUSE_S_MIN / 2)
        lines.append(work.lines)
    assert lines[1] < 1.1 * lines[0]


async def test_a_message_for_one_of_many_subscribers_is_delivered_in_the_step_of_the_log(monkeypatch, autojump_clock):
    results, serve = [], Notifier._serve_few
    monkeypatch.setattr(Notifier, "_serve_few", lambda self: (results.append(serve(self)), results[-1])[1])
    async with idle_subscribers(20) as (service, reader):
        fill(service, [batch(1, "user.anna")])
        assert len(await reader.messages(1)) == 1
        assert results == [True]


async def test_the_last_page_of_ten_times_the_clients_takes_no_more_work():
    lines = []
    for count in (100, 1_000):
        registry = ClientRegistry()
        for _ in range(count):
            registry.add(client := ClientInfo(published=1))
            registry.admit(client)
        with counting_lines() as work:
            assert len((await registry.clients(count - 5))["rows"]) == 5
        lines.append(work.lines)
    assert lines[1] < 1.2 * lines[0]
