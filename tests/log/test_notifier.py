"""Readers sleep until there is a message for them, and have not to search what came meanwhile."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
import trio
from session.harness import batch, fill
from support.memory_service import MemoryLogService

from lanyinglog.errors import NoLeader
from lanyinglog.format.lineage import Era
from lanyinglog.log.cursor import LogCursor
from lanyinglog.log.notifier import SERVED_AT_ONCE, Notifier
from lanyinglog.machine.purge import Purged

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]


@asynccontextmanager
async def running(service: MemoryLogService) -> AsyncIterator[tuple[Notifier, trio.Nursery]]:
    notifier = Notifier(service)
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(notifier.run)
            yield notifier, nursery
            nursery.cancel_scope.cancel()


async def test_only_cursors_whose_filters_match_wake_up(autojump_clock: trio.abc.Clock) -> None:
    service = MemoryLogService()
    woken: list[str] = []
    async with running(service) as (notifier, nursery):
        readers = {name: LogCursor(service, [name], 0, ()) for name in ("a", "b.*", ">")}

        async def wait(name: str) -> None:
            await notifier.wait(readers[name], 10)
            woken.append(name)

        for name in readers:
            nursery.start_soon(wait, name)
        await trio.testing.wait_all_tasks_blocked()
        fill(service, [batch(1, "b.c")])
        await trio.testing.wait_all_tasks_blocked()
        assert sorted(woken) == [">", "b.*"]
        assert [readers[name].after for name in readers] == [0, 0, 0]
        await trio.sleep(11)
        assert woken[-1] == "a"
        assert readers["a"].after == 1, "it has nothing to search when it wakes up"


async def test_many_cursors_wake_up_a_few_at_a_time(autojump_clock: trio.abc.Clock) -> None:
    service, woken = MemoryLogService(), 0
    async with running(service) as (notifier, nursery):

        async def wait() -> None:
            nonlocal woken
            await notifier.wait(LogCursor(service, ["a"], 0, ()), 10)
            woken += 1

        for _ in range(10 * SERVED_AT_ONCE):
            nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        fill(service, [batch(1, "a")])
        seen = [0]
        while woken < 10 * SERVED_AT_ONCE:
            await trio.lowlevel.checkpoint()
            seen.append(woken)
        assert max(after - before for before, after in pairwise(seen)) <= 2 * SERVED_AT_ONCE


async def test_waiting_at_a_node_without_a_leader_fails(autojump_clock: trio.abc.Clock) -> None:
    service = MemoryLogService()
    async with running(service) as (notifier, _):
        reader = LogCursor(service, ["a"], 0, ())
        with trio.move_on_after(2) as patience:
            service.cut_off = True
            with pytest.raises(NoLeader):
                await notifier.wait(reader, 10)
        assert not patience.cancelled_caught


async def test_a_page_of_new_messages_is_in_order_and_counts_purged_ones() -> None:
    service, pages = MemoryLogService(), {}
    async with running(service) as (notifier, _):
        for filters, after in (((">",), 0), (("a", "a.*", "b"), 0), (("a",), 3)):
            notifier.add(
                LogCursor(service, filters, after, ()),
                lambda: None,
                lambda cursors, new: pages.update({one.filters: new.page(one) for one in cursors}),
            )
        fill(service, [batch(1, ["a", "b", "c", "a"], count=2)])
        service.purged = Purged({"c": 6})
        await trio.testing.wait_all_tasks_blocked()
    assert {filters: ([item.first_seq for item in page.items], page.purged) for filters, page in pages.items()} == {
        (">",): ([1, 3, 7], 2),
        ("a", "a.*", "b"): ([1, 3, 7], 0),
        ("a",): ([7], 0),
    }


async def test_a_page_is_dropped_if_the_log_enters_another_era_during_the_read() -> None:
    service = MemoryLogService()
    service.lineage = (Era(1, 1),)
    fill(service, [batch(1)])
    cursor, read = LogCursor(service, [">"], 0, service.lineage), service.read

    async def read_while_restored(**arguments):
        service.lineage = (Era(1, 1), Era(2, 1))
        return await read(**arguments)

    service.read = read_while_restored
    page = await cursor.read(10, 1_000)
    assert (page.items, page.through, cursor.follow_eras()) == ((), 0, False)


async def test_a_cursor_whose_messages_expire_while_others_are_served_gets_no_page() -> None:
    service = MemoryLogService()
    cursor, pages = LogCursor(service, ["a"], 0, ()), []
    woken = trio.Event()
    async with running(service) as (notifier, _):
        notifier.on_advance.append(lambda: service.expire("a", 1))
        notifier.add(cursor, woken.set, lambda _, new: pages.append(new.page(cursor)))
        fill(service, [batch(1, "a")])
        await woken.wait()
    assert (pages, cursor.after) == ([None], 0)


async def test_no_cursor_is_moved_past_expired_messages_that_the_scan_does_not_see() -> None:
    service = MemoryLogService()
    service.runs_now = lambda after: {}
    cursor = LogCursor(service, ["a"], 0, ())
    woken = trio.Event()
    async with running(service) as (notifier, _):
        notifier.add(cursor, woken.set)
        fill(service, [batch(1, "a")])
        service.expire("a", 1)
        await woken.wait()
    assert cursor.after == 0
