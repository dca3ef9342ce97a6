"""The census for the metrics has every group's numbers, on the leader only, and at a bounded cost."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

import pytest
import trio
from session.harness import batch, fill
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.group_census import END_USERS, NAMED_MAX, OTHERS, SEARCH_S, CensusRow, GroupCensus
from lanyinglog.log.reader import LogReader
from lanyinglog.log.service import LogService
from lanyinglog.machine.failures import Failure
from lanyinglog.machine.groups import Group

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]
SCRAPE_S = 15


def _leader(*groups: str, topic: str = "a") -> MemoryLogService:
    service = MemoryLogService()
    service.led = MemoryLease()
    for name in groups:
        service.group_table[name] = Group(GroupSettings((topic,)), 1, RangeSet([(0, 1)]))
    return service


@asynccontextmanager
async def _census(service: MemoryLogService) -> AsyncIterator[GroupCensus]:
    coordinator = GroupCoordinator(cast(LogService, service))
    census = GroupCensus(cast(LogReader, service), coordinator, lambda owner: owner == "anyone")
    async with trio.open_nursery() as tasks:
        tasks.start_soon(coordinator.run)
        tasks.start_soon(census.run)
        yield census
        tasks.cancel_scope.cancel()


async def _rows(census: GroupCensus) -> dict[str, CensusRow]:
    await trio.sleep(SCRAPE_S)
    found = await census.newest()
    assert found is not None
    return {row.group: row for row in found.rows}


async def test_it_follows_a_backlog_and_reads_the_oldest_message_once(autojump_clock) -> None:
    service = _leader("g")
    group = service.group_table["g"]
    async with _census(service) as census:
        fill(service, [batch(1, "b", count=4)])
        row = (await _rows(census))["g"]
        assert (row.counts.behind, row.oldest_s) == (0, 0), "other topics are no backlog"
        fill(service, [batch(2, "a", count=3)])
        row, reads = (await _rows(census))["g"], service.read_calls
        assert row.counts.behind == 3 and row.oldest_s
        assert (await _rows(census))["g"].oldest_s and service.read_calls == reads
        group.settle(5, 8)
        assert (await _rows(census))["g"].oldest_s == 0
        group.failed[6] = Failure(1, time.time_ns())
        row = (await _rows(census))["g"]
        assert row.counts.failed == 1 and row.oldest_s


async def test_a_backlog_that_is_being_worked_off_has_an_age(autojump_clock, monkeypatch) -> None:
    service = _leader("g", "h")
    fill(service, [batch(1, "a", count=9)])
    read = service.read

    async def while_g_works(**arguments):
        if service.read_calls:
            service.group_table["g"].settle(1, 2)
        return await read(**arguments)

    monkeypatch.setattr(service, "read", while_g_works)
    async with _census(service) as census:
        row = (await _rows(census))["g"]
    assert row.counts.behind == 8 and row.oldest_s


async def test_only_a_leader_with_a_valid_lease_reports(autojump_clock, monkeypatch) -> None:
    service = _leader("g")
    async with _census(service) as census:
        assert await _rows(census)
        with monkeypatch.context() as patch:
            patch.setattr(MemoryLease, "is_sure", lambda lease, now: False)
            assert await census.newest() is None, "another node may lead by now"
        assert await census.newest() is not None
        service.led.lasts, service.led = False, None
        assert await census.newest() is None


async def test_beyond_the_limit_it_names_the_groups_in_trouble_and_adds_up_the_others(
    autojump_clock, monkeypatch
) -> None:
    service = _leader(*(f"g{number:04}" for number in range(2 * NAMED_MAX)), "z-dead")
    service.group_table["z-dead"].letters.add(9, 11)
    service.group_table["z-late"] = Group(GroupSettings(("b",)), 1, RangeSet([(0, 1)]))
    service.group_table["g1999"].paused = True
    fill(service, [batch(1, "b", count=3)])
    monkeypatch.setattr(service, "stored_at", lambda seq, timestamp: time.time_ns() - 120 * 10**9)
    async with _census(service) as census:
        rows = await _rows(census)
    assert len(rows) == NAMED_MAX + 1
    assert (rows["z-dead"].counts.letters, rows["z-late"].counts.behind, rows[OTHERS].counts.paused) == (2, 3, 1)


async def test_slow_reads_delay_no_scrape_and_each_group_gets_its_turn(autojump_clock, monkeypatch) -> None:
    service = _leader(*"abcde")
    fill(service, [batch(1, "a")])
    read = service.read

    async def slowly(**arguments):
        await trio.sleep(SEARCH_S * 0.4)
        return await read(**arguments)

    monkeypatch.setattr(service, "read", slowly)
    async with _census(service) as census:
        first = await _rows(census)
        assert [name for name, row in first.items() if row.oldest_s] == ["a", "b"]
        assert [row.counts.behind for row in first.values()] == [1] * 5
        reads = service.read_calls
        await census.newest()
        assert service.read_calls == reads, "it rests, however often it is asked"
        await _rows(census)
        assert all(row.oldest_s for row in (await _rows(census)).values())


async def test_the_groups_of_end_users_have_a_sum_of_their_own(autojump_clock) -> None:
    service = _leader("billing", *(f"a{number}" for number in range(NAMED_MAX + 1)))
    for name, group in service.group_table.items():
        group.missed, group.owner = 2, "token:shop:worker" if name == "billing" else "anyone"
    async with _census(service) as census:
        rows = await _rows(census)
    assert {name: row.counts.missed for name, row in rows.items()} == {"billing": 2, END_USERS: 2 * (NAMED_MAX + 1)}
