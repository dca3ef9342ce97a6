"""Workers that freeze, block or reconnect, in virtual time. The test speaks for each of them, frame by frame."""

from __future__ import annotations

import pytest
import trio
from msgspec import structs
from session.harness import FIRST
from support.session.worker_scene import HEARTBEAT_MS, REQUEST, TIMEOUT_S, scene
from trio.testing import MockClock

from lanyinglog.format.lineage import Era
from lanyinglog.format.ranges import RangeSet
from lanyinglog.wire.fetch import MARK_MIN, Fetch
from lanyinglog.wire.groups import Settled, Work, Working
from lanyinglog.wire.replies import Error, Unsubscribed

pytestmark = pytest.mark.trio


@pytest.mark.parametrize("heartbeat_ms", [HEARTBEAT_MS, None], ids=["promised", "observed"])
async def test_a_silent_worker_gets_nothing_until_it_sends_a_frame(
    heartbeat_ms: int | None, autojump_clock: MockClock
) -> None:
    async with scene() as at:
        worker = await at.join(heartbeat_ms=heartbeat_ms)
        await trio.sleep(2)
        worker.is_frozen = True
        await trio.sleep(2.2)
        await at.publish(b"a")
        info = await at.do()
        assert (worker.handed, info["members"], info["why"], info["workers"][0]["silent"]) == ([], 0, "silent", True)
        worker.is_frozen = False
        await trio.sleep(1)
        assert worker.handed == [1]


@pytest.mark.parametrize(("mode", "moved"), [("shared", [2, 3, 4]), ("key_shared", [2, 4]), ("exclusive", [])], ids=str)
async def test_others_get_what_a_silent_worker_had_only_prefetched(
    mode: str, moved: list[int], autojump_clock: MockClock
) -> None:
    """It may just be in a handler that blocks, so it keeps message 1, and its acknowledgement counts."""
    async with scene(mode) as at:
        blocked = await at.join()
        await at.publish(b"a", b"b", b"a", b"c")
        await blocked.begin(1)
        blocked.is_frozen = True
        other = await at.join()
        await trio.sleep(6)
        assert sorted(other.handed) == moved
        await blocked.ack(1)
        await trio.sleep(0.2)
        if moved:
            assert not blocked.of(Settled), "a confirmation lets it begin what it believes to have"
            assert [one.code for one in blocked.of(Error)] == ["unavailable"]
            await trio.sleep(5)  # another handler may block it on its way back
            blocked = await at.rejoin(blocked, held=RangeSet([(1, 5)]))
            assert blocked.of(Working)[0].lost == RangeSet.of_numbers(moved)
            await blocked.ack(1)
            await trio.sleep(0.2)
        info = await at.do()
        assert (info["acked"], info["letters"], 1 in other.handed) == (1, 0, False)


async def test_the_only_worker_keeps_what_it_has_prefetched_while_a_handler_blocks(autojump_clock: MockClock) -> None:
    async with scene() as at:
        worker = await at.join()
        await at.publish(b"a", b"b")
        await worker.begin(1)
        worker.is_frozen = True
        await trio.sleep(TIMEOUT_S - 1)
        await worker.ack(1, 2)
        await trio.sleep(0.2)
        assert (worker.handed, worker.of(Error), (await at.do())["acked"]) == ([1, 2], [], 2)


@pytest.mark.parametrize("is_frozen", [True, False], ids=["frozen", "pinging"])
async def test_a_timeout_counts_only_for_the_message_that_was_begun(is_frozen: bool, autojump_clock: MockClock) -> None:
    async with scene() as at:
        worker = await at.join()
        await at.publish(b"a", b"b", b"c")
        await worker.begin(2)
        worker.is_frozen = is_frozen
        await trio.sleep(3 * TIMEOUT_S)
        group = at.service.group_table["g"]
        assert [seq for seq in (1, 2, 3) if not group.is_open(seq)] == [2]


async def test_a_worker_without_heartbeats_is_served_and_causes_no_dead_letter_when_it_freezes(
    autojump_clock: MockClock,
) -> None:
    async with scene() as at:
        old = await at.join(heartbeat_ms=None)
        old.is_frozen = True
        await trio.sleep(3 * TIMEOUT_S)
        await at.publish(b"a", b"b")
        assert old.handed == [1, 2], "it may be idle without a word"
        await trio.sleep(3 * TIMEOUT_S)
        info = await at.do()
        assert (old.handed, info["letters"], info["workers"]) == ([1, 2], 0, [])
        assert [one.code for one in old.of(Error)] == ["unavailable"], "if it lives, it joins again"


@pytest.mark.parametrize(("reports", "lives"), [(True, 3), (False, 7)], ids=["begun", "unreported"])
async def test_a_message_that_kills_its_workers_becomes_a_dead_letter(
    reports: bool, lives: int, autojump_clock: MockClock
) -> None:
    async with scene() as at:
        for life in range(lives):
            worker = await at.join()
            if not life:
                await at.publish(b"a")
            assert worker.handed == [1]
            if reports:
                await worker.begin(1)
            await worker.die()
            await trio.sleep(1.5)
        assert (await at.do())["letters"] == 1


@pytest.mark.parametrize("knows_number", [True, False])
async def test_a_reconnect_does_not_create_a_removed_group(knows_number: bool, autojump_clock: MockClock) -> None:
    async with scene() as at:
        worker = await at.join()
        await at.do("group_remove")
        again = await at.rejoin(worker, **{} if knows_number else {"number": None})
        assert ([one.code for one in again.of(Error)], at.service.group_table) == (["unknown_group"], {})


async def test_a_reconnect_does_not_join_another_group_of_the_same_name(autojump_clock: MockClock) -> None:
    async with scene() as at:
        worker = await at.join()
        await at.do("group_remove")
        await at.join()
        [error] = (await at.rejoin(worker)).of(Error)
        assert "removed and created again" in error.message


async def test_a_worker_creates_its_group_in_a_log_that_was_restored_without_it(autojump_clock: MockClock) -> None:
    async with scene() as at:
        worker = await at.join()
        await at.do("group_remove")
        at.service.lineage += (Era(2, 1),)
        assert (await at.rejoin(worker)).of(Working)


async def test_a_fetch_that_may_not_create_its_group_does_not(autojump_clock: MockClock) -> None:
    async with scene() as at:
        client = await at.at.client()
        await client.send(Fetch("g", at.options, FIRST, 1, 0, MARK_MIN, create=False), REQUEST)
        await client.expect_error("unknown_group", REQUEST)


@pytest.mark.parametrize("mode", ["shared", "key_shared"])
async def test_a_join_that_arrives_after_a_later_one_changes_nothing(mode: str, autojump_clock: MockClock) -> None:
    """A frozen edge forwards it when it runs again."""
    async with scene(mode) as at:
        first = Work("g", "w", at.options, FIRST, 100, 1 << 20, heartbeat_ms=HEARTBEAT_MS, attempt=1)
        worker = await at.join(work=structs.replace(first, attempt=2))
        await at.publish(b"a")
        await worker.begin(1)
        other, late = await at.join(), await at.join(work=first)
        assert [one.code for one in late.of(Error)] == ["unavailable"]
        await late.die()
        await trio.sleep(4)
        await worker.ack(1)
        await trio.sleep(0.2)
        assert (worker.handed, worker.of(Error), other.handed, (await at.do())["acked"]) == ([1], [], [], 1)


async def test_a_worker_without_attempts_is_told_to_rejoin_after_such_a_join(autojump_clock: MockClock) -> None:
    async with scene() as at:
        worker = await at.join()
        await at.join(work=worker.work)
        assert ([one.code for one in worker.of(Error)], worker.of(Unsubscribed)) == (["unavailable"], [])


async def test_a_first_join_that_arrives_after_its_group_was_removed_creates_none(autojump_clock: MockClock) -> None:
    async with scene() as at:
        first = Work("g", "w", at.options, FIRST, 100, 1 << 20, heartbeat_ms=HEARTBEAT_MS, attempt=1)
        await at.join(work=structs.replace(first, attempt=2))
        await at.do("group_remove")
        await trio.sleep(1)
        late = await at.join(work=first)
        assert [one.code for one in late.of(Error)] == ["unavailable"] and "g" not in at.service.group_table
