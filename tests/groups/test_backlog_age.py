"""The age of the oldest message that waits for a group is right whatever lies between, and costs only what is new."""

from __future__ import annotations

import time
from typing import cast

import pytest
import trio
from session.harness import batch, fill
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Page
from lanyinglog.groups import backlog_age, backlog_count
from lanyinglog.groups.admin import GroupAdmin
from lanyinglog.groups.backlog_age import BacklogAge
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.log.reader import LogReader
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.failures import Failure
from lanyinglog.machine.groups import Group, encode_change

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]


async def test_it_is_the_first_message_that_the_group_wants_and_has_not_dealt_with() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, "b", count=2), batch(2, "a", count=3), batch(3, "b"), batch(4, "a"), batch(5, "$dead.g")])
    group = service.group_table["g"] = Group(GroupSettings(("a",)), 1, RangeSet([(0, 1), (8, 9)]))
    waiting = BacklogAge(cast(LogReader, service))
    times = {
        item.first_seq + place: item.timestamp + place
        for item in (await service.read(after=0, filters=[">", "$dead.g"], messages_max=99, bytes_max=1 << 20)).items
        for place in range(item.count)
    }
    assert await waiting.since("g") == times[3]
    group.settle(3, 5)
    assert await waiting.since("g") == times[5], "it is in the middle of a run"
    group.settle(5, 6)
    assert await waiting.since("g") == times[7]
    group.settle(7, 8)
    assert await waiting.since("g") is None
    group.failed[4] = Failure(1, time.time_ns())
    assert await waiting.since("g") == times[4], "it failed, and is tried again"
    del group.failed[4]
    group.failed[8] = Failure(0, 0)
    assert await waiting.since("g") == times[8], "a dead letter is delivered again"


async def test_a_seek_backwards_is_not_hidden_by_an_earlier_search() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, "a", count=3)])
    await service.commit(KIND_GROUP, encode_change("create", "g", {"filters": ["a"]}, 4))
    waiting = BacklogAge(cast(LogReader, service))
    assert (await waiting.since("g"), waiting.at_most("g")) == (None, 0)
    await service.commit(KIND_GROUP, encode_change("seek", "g", 2, 7))
    assert await waiting.since("g") is not None
    assert waiting.at_most("g") == 2


async def test_messages_of_other_topics_are_looked_at_once() -> None:
    service = MemoryLogService()
    service.group_table["g"] = Group(GroupSettings(("a",)), 1, RangeSet([(0, 1)]))
    waiting = BacklogAge(cast(LogReader, service))
    fill(service, [batch(number, "b") for number in range(1, 9)])
    assert await waiting.since("g") is None
    calls = service.read_calls
    assert await waiting.since("g") is None
    assert service.read_calls == calls
    service.group_table["g"] = Group(GroupSettings(("b",)), 2, RangeSet([(0, 1)]))
    assert await waiting.since("g") is not None, "it is another group of that name"


async def test_a_group_without_workers_is_not_behind_by_the_messages_of_other_topics() -> None:
    service = MemoryLogService()
    group = service.group_table["g"] = Group(GroupSettings(("a",)), 1, RangeSet([(0, 2)]))
    service.led = MemoryLease()
    coordinator = GroupCoordinator(cast(LogService, service))
    admin = GroupAdmin(cast(LogService, service), coordinator)

    async def behind() -> list[int]:
        return [(await admin.groups())["rows"][0]["behind"], (await admin.group_info("g"))["behind"]]

    async with trio.open_nursery() as tasks:
        tasks.start_soon(coordinator.run)
        fill(service, [batch(1, "a"), batch(2, "b", count=5)])
        assert await behind() == [0, 0]
        fill(service, [batch(3, "a")])
        assert await behind() == [1, 1]
        fill(service, [batch(4, "b", count=50)])
        assert await behind() == [1, 1] and (await admin.group_info("g"))["behind_exact"]
        group.settle(7, 8)
        group.failed[1] = Failure(1, time.time_ns())
        assert 0 not in await behind(), "a message waits for redelivery"
        tasks.cancel_scope.cancel()


class OneRunAtATime(MemoryLogService):
    steps = 0

    async def step_back(self, count) -> None:
        self.steps += 1
        count.after = max(count.after, self.first_seq - 1)
        topic, item = next((topic, item) for topic, item in reversed(self._items) if item.first_seq <= count.end)
        count.add([(topic, item.first_seq, item.timestamp, item.count, 0, 0)], item.first_seq, item.run.tobytes)


async def test_a_count_is_a_marked_upper_bound_until_it_is_done_and_then_follows_every_change(monkeypatch) -> None:
    monkeypatch.setattr(backlog_count, "STEPS_MAX", 4)
    service = OneRunAtATime()
    group = service.group_table["g"] = Group(GroupSettings(("a",)), 1, RangeSet([(0, 1)]))
    fill(service, [batch(number, "ab"[number % 2], count=10) for number in range(1, 11)])
    counts = backlog_count.BacklogCount(service)

    async def counted(times=3):
        return [await counts.count("g", None) for _ in range(times)]

    assert counts.known("g", None) == (100, False)
    assert await counted() == [(80, False), (60, False), (50, True)]
    fill(service, [batch(11, "b"), batch(12, "a")])
    steps = service.steps
    assert (counts.known("g", None), await counted(1), service.steps - steps) == ((52, False), [(51, True)], 2)
    group.settle(15, 35)
    assert (await counted())[-1] == (41, True), "it has a gap"
    service.trim(41)
    assert (await counted())[-1] == (31, True), "trimmed messages are missed, and do not wait"
    service.group_table["g"] = Group(GroupSettings(("c",)), 2, RangeSet([(0, 1)]))
    assert (await counted())[-1] == (0, True), "it is another group of that name"


async def test_watching_a_working_group_counts_only_a_small_part_again() -> None:
    service = OneRunAtATime()
    group = service.group_table["g"] = Group(GroupSettings(("a",)), 1, RangeSet([(0, 1)]))
    fill(service, [batch(number, "ab"[number % 2]) for number in range(1, 201)])
    counts = backlog_count.BacklogCount(service)
    assert [await counts.count("g", None) for _ in range(8)][-1] == (100, True)
    assert len(counts._counted["g"].parts) == backlog_count.PARTS_MAX
    for done in range(2, 201, 2):
        group.settle(done - 1, done + 1)
        assert await counts.count("g", None) == (100 - done // 2, True)
    assert service.steps < 4 * 200


async def test_a_group_without_workers_reports_what_retention_has_removed() -> None:
    service = MemoryLogService()
    service.group_table["g"] = Group(GroupSettings(("a",)), 1, RangeSet([(0, 2)]))
    service.led = MemoryLease()
    coordinator = GroupCoordinator(cast(LogService, service))
    admin = GroupAdmin(cast(LogService, service), coordinator)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(coordinator.run)
        fill(service, [batch(1, "a"), batch(2, "a", count=2), batch(3, "b")])
        service.trim(2)
        assert (await admin.group_info("g"))["missed"] == 0
        service.trim(4)
        assert (await admin.group_info("g"))["missed"] == 2
        await (await coordinator.term()).find("g", {}, None)
        assert (await admin.group_info("g"))["missed"] == 2, "a dispatcher counts the same"
        tasks.cancel_scope.cancel()


class ShortPages(MemoryLogService):
    """Each read takes 0.1 s, and passes one message."""

    async def read(self, *, after, **_) -> Page:
        await trio.sleep(0.1)
        return Page((), after + 1, 0, 0)


@pytest.mark.parametrize("own_s, callers_s", [(0, 99), (99, 0.15)], ids=["its own time is up", "it is cancelled"])
async def test_a_search_that_is_always_late_keeps_what_it_has_read(own_s, callers_s, monkeypatch) -> None:
    monkeypatch.setattr(backlog_age, "SEARCH_S_MAX", own_s)
    service = ShortPages()
    service.group_table["g"] = Group(GroupSettings(("a",)), 1, RangeSet([(0, 1)]))
    fill(service, [batch(1, "b", count=3)])
    waiting, left = BacklogAge(cast(LogReader, service)), []
    for _ in range(3):
        with trio.move_on_after(callers_s):
            await waiting.since("g")
        left.append(waiting.at_most("g"))
    assert left == [2, 1, 0]
