"""What a group reports when retention passes it, and the operations that follow from that."""

from __future__ import annotations

import time
from contextlib import asynccontextmanager

import pytest
import trio
from session.harness import FIRST, batch, fill, open_sessions
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog.groups import dead_letter_writer
from lanyinglog.groups.admin import GroupAdmin
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.failures import Failure
from lanyinglog.machine.groups import Group, encode_change
from lanyinglog.wire.groups import AckKind, AckRange, Deliver, Settle, Work, Working

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]
HOUR_NS = 3_600 * 10**9


@asynccontextmanager
async def leading(topic="a", start=11):
    """A log of ten messages, with the group ``g`` of the topic ``a``, which begins at ``start``."""
    service = MemoryLogService()
    service.led = MemoryLease()
    fill(service, [batch(number, topic) for number in range(1, 11)])
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        await at.context.coordinator.term()
        await service.commit(KIND_GROUP, encode_change("create", "g", {"filters": ["a"], "hold": False}, start))
        yield service, GroupAdmin(service, at.context.coordinator), at


async def test_dead_letters_that_retention_has_removed_are_missed_and_not_listed_or_redriven():
    async with leading() as (service, admin, _):
        group = service.group_table["g"]
        group.letters.add(2, 8)
        service.trim(6)
        row = await admin.group_info("g")
        assert [row[name] for name in ("letters", "letter_seqs", "letters_missed", "missed")] == [2, [6, 2], 4, 4]
        await admin.letters_redrive("g", 3, 3)
        assert ((await admin.letters_redrive("g"))["missed"], list(group.failed)) == (4, [6, 7])
        assert (await admin.letters_drop("g"))["missed"] == 0


@pytest.mark.parametrize(("ranges_max", "missed", "kept"), [(3, 0, [(1, 4), (5, 6)]), (2, 3, [(5, 6)])])
async def test_dead_letters_that_leave_a_full_list_are_missed(ranges_max, missed, kept, monkeypatch, autojump_clock):
    monkeypatch.setattr(dead_letter_writer, "LETTERS_MAX", ranges_max)
    async with leading(start=10) as (service, admin, at):
        group, client = service.group_table["g"], await at.client()
        group.letters.add(1, 4)
        group.letters.add(5, 6)
        await client.ask(Work("g", "w", {}, FIRST, 9, 1 << 20), 5, Working)
        await client.expect(Deliver, 5)
        await client.send(Settle(1, (AckRange(AckKind.REJECT, 10, 11),)), 5)
        await trio.sleep(2)
        assert list(group.letters) == [*kept, (11, 12)]
        assert (group.missed, (await admin.group_info("g"))["missed"]) == (missed, missed)
        assert (await admin.group_clear_missed("g"))["missed"] == 0


@pytest.mark.parametrize("has_worker", [False, True])
async def test_a_message_that_waits_for_a_retry_is_missed_as_soon_as_it_is_removed(has_worker):
    async with leading() as (service, admin, at):
        service.group_table["g"].failed[3] = Failure(1, time.time_ns() + HOUR_NS, HOUR_NS)
        if has_worker:
            await (await at.client()).ask(Work("g", "w", {}, FIRST, 9, 1 << 20), 5, Working)
        assert (await admin.group_info("g"))["missed"] == 0
        service.trim(6)
        assert (await admin.group_info("g"))["missed"] == 1


async def test_a_quiet_group_commits_what_it_has_skipped_before_retention_reaches_it(autojump_clock):
    async with leading("other", start=4) as (service, _, at):
        await (await at.client()).ask(Work("g", "w", {}, FIRST, 9, 1 << 20), 5, Working)
        await trio.sleep(2)
        assert service.group_table["g"].floor == 3
        service.trim(2)
        await trio.sleep(1)
        assert service.group_table["g"].floor == 10


@pytest.mark.parametrize("joins_first", [False, True])
async def test_a_retry_makes_failed_messages_due_and_leaves_fetched_ones(joins_first, autojump_clock):
    async with leading() as (service, admin, at):
        group, client = service.group_table["g"], await at.client()
        group.failed[3] = Failure(2, time.time_ns() + HOUR_NS, HOUR_NS)
        fetched = group.failed[4] = Failure.fetched(1, 1 << 30, time.time_ns(), 3_600)
        if joins_first:
            await client.ask(Work("g", "w", {}, FIRST, 9, 1 << 20), 5, Working)
            await trio.sleep(2)
        assert (await admin.group_retry("g"))["retried"] == 1
        if not joins_first:
            await client.ask(Work("g", "w", {}, FIRST, 9, 1 << 20), 5, Working)
        [run] = (await client.expect(Deliver, 5)).runs
        assert (list(run.ranges), run.deliveries, group.failed[4]) == ([(3, 4)], 3, fetched)


async def test_a_cleared_loss_is_not_reported_again_and_hides_no_later_one(autojump_clock):
    async with leading(start=1) as (service, admin, at):
        service.trim(4)
        assert (await admin.group_info("g"))["missed"] == 3
        assert (await admin.group_clear_missed("g"))["missed"] == 0
        assert Group.of_row(service.group_table["g"].row()) == service.group_table["g"]
        assert (await admin.group_seek("g", "first", 1))["missed"] == 0
        service.trim(6)
        assert (await admin.group_info("g"))["missed"] == 2
        await admin.group_clear_missed("g")
        await (await at.client()).ask(Work("g", "w", {}, FIRST, 9, 1 << 20), 5, Working)
        await trio.sleep(2)
        assert (service.group_table["g"].missed, (await admin.group_info("g"))["missed"]) == (2, 0)
