"""An ordered group retries without a limit, names a job that blocks it, and lets an operator reject that job."""

import pytest
import trio
from support.groups.shop import open_shop

from lanyinglog.diagnostics.checks import check_groups
from lanyinglog.errors import StorageFull
from lanyinglog.format.levels import CRASH_LIMIT_SINCE
from lanyinglog.format.owners import BACKEND, Creator
from lanyinglog.groups.new_group import CRASHES_MAX, creation_values
from lanyinglog.machine.groups import Group
from lanyinglog.wire.groups import AckKind

pytestmark = pytest.mark.trio
SERVICE, USER = Creator("token:billing:b1"), Creator("token:web:anna", may_hold=False)


async def fail(shop, worker, seq, times):
    """Fails the job ``seq``, whose next retry is then an hour away."""
    for attempt in range(times):
        if attempt:
            await shop.admin.group_retry("billing")
        assert (await worker.take())[0] == seq
        await worker.end(seq, AckKind.FAIL, 3_600)


@pytest.mark.parametrize(
    ("options", "limits"),
    [
        ({}, (10, 0)),
        ({"mode": "key_shared"}, (0, CRASHES_MAX)),
        ({"mode": "exclusive"}, (0, CRASHES_MAX)),
        ({"mode": "exclusive", "max_deliver": 3}, (3, 0)),
        ({"mode": "exclusive", "max_deliver": 0}, (0, 0)),
    ],
)
async def test_a_new_ordered_group_limits_only_crashes_unless_it_names_a_limit(options, limits, autojump_clock):
    async with open_shop(**options) as shop:
        assert (shop.group.settings.max_deliver, shop.group.crashes_max) == limits
        assert Group.of_row(shop.group.row()) == shop.group
        await shop.admin.group_set("billing", max_deliver=0)
        assert shop.group.crashes_max == 0


async def test_below_its_level_the_command_has_no_limit_of_crashes(autojump_clock):
    options = {"filters": ["orders"], "mode": "exclusive"}
    values = creation_values("billing", options, 1, BACKEND, level=CRASH_LIMIT_SINCE - 1)
    assert values == ({**options, "max_deliver": 0}, 1)


@pytest.mark.parametrize(
    ("creator", "options", "holds"),
    [(BACKEND, {}, True), (SERVICE, {}, True), (SERVICE, {"hold": False}, False), (USER, {}, False)],
)
async def test_whoever_may_ask_for_hold_gets_it_by_default(creator, options, holds, autojump_clock):
    async with open_shop(creator=creator, **options) as shop:
        assert shop.group.settings.hold == holds


async def test_the_group_of_a_pusher_with_a_token_gets_no_hold_by_default(autojump_clock):
    options, *_ = creation_values("push.tally", {"filters": ["$push.receipts"]}, 1, SERVICE, level=CRASH_LIMIT_SINCE)
    assert options["hold"] is False


async def test_a_worker_that_names_no_limit_joins_a_group_that_another_creates_at_the_same_time(autojump_clock):
    async with open_shop() as shop:
        term, options = await shop.coordinator.term(), {"filters": ["mail"], "mode": "exclusive"}
        change = term.change

        async def change_after_the_other(*command):
            await change("create", "mail", {**options, "max_deliver": 3}, 1)
            await change(*command)

        term.change = change_after_the_other
        active = await term.find("mail", options, 0)
        assert active.dispatcher.group.settings.max_deliver == 3


@pytest.mark.parametrize("mode", ["key_shared", "exclusive"])
async def test_a_job_that_keeps_failing_is_named_and_blocks_later_ones_until_it_is_rejected(mode, autojump_clock):
    async with open_shop(mode=mode, limit=None) as shop:
        seq, worker = await shop.publish("orders.eu"), await shop.worker()
        await fail(shop, worker, seq, 9)
        assert "blocked_by" not in await shop.admin.group_info("billing")
        await shop.admin.group_retry("billing")
        await fail(shop, worker, seq, 3)
        later = await shop.publish("orders.eu")
        assert await worker.take() == []
        row = await shop.admin.group_info("billing")
        [finding] = check_groups([row])
        assert (row["blocked_by"], row["letters"]) == (seq, 0)
        assert f"message {seq} has failed 12 times" in finding.found
        assert finding.advice.endswith(f"lanyinglog group reject billing {seq}")
        assert (await shop.rejections.group_reject("billing", seq))["rejected"]
        assert await worker.take() == [later]
        [letter] = await shop.node.messages("$dead.billing")
        assert (letter.headers["dead-seq"], letter.headers["dead-reason"]) == (str(seq), "the database is down")


@pytest.mark.parametrize("state", ["unread", "failed", "paused"])
async def test_an_operator_can_reject_a_job_that_no_worker_has(state, autojump_clock):
    async with open_shop(mode="exclusive", limit=None) as shop:
        seq, later = await shop.publish("orders.eu"), await shop.publish("orders.eu")
        await trio.sleep(4)
        if state == "failed":
            await shop.settle(failed=[seq])
        if state == "paused":
            await shop.admin.group_pause("billing", True)
            await shop.worker()
            await trio.sleep(1)
        assert (await shop.rejections.group_reject("billing", seq))["rejected"]
        assert (shop.unfinished(seq, later), shop.group.dead) == ([later], 1)


async def test_only_an_unfinished_job_can_be_rejected(autojump_clock):
    async with open_shop(limit=None) as shop:
        done, other = await shop.publish("orders.eu"), await shop.publish("clicks")
        await shop.settle(done)
        for seq in (done, other, 99):
            assert not (await shop.rejections.group_reject("billing", seq))["rejected"]
        assert shop.group.dead == 0


@pytest.mark.parametrize(("kind", "letters"), [(AckKind.FAIL, 1), (AckKind.ACK, 0)])
async def test_the_rejection_of_a_running_job_waits_for_its_outcome(kind, letters, autojump_clock):
    async with open_shop(mode="exclusive", limit=None) as shop:
        seq, worker = await shop.publish("orders.eu"), await shop.worker()
        await worker.take()
        assert (await shop.rejections.group_reject("billing", seq))["running"]
        await fail(shop, worker, seq, 1)
        assert shop.group.dead == 0, "a request that has failed has no effect later"
        await shop.admin.group_retry("billing")
        await worker.take()

        async def end_it():
            await trio.sleep(1)
            await worker.end(seq, kind)

        async with trio.open_nursery() as tasks:
            tasks.start_soon(end_it)
            result = await shop.rejections.group_reject("billing", seq)
        assert (result["rejected"], shop.group.dead) == (bool(letters), letters)


@pytest.mark.parametrize(("options", "deaths"), [({}, CRASHES_MAX), ({"max_deliver": 0}, 2 * CRASHES_MAX)])
async def test_a_job_that_has_killed_ten_workers_is_a_dead_letter_unless_the_group_names_no_limit(
    options, deaths, autojump_clock
):
    async with open_shop(mode="key_shared", limit=None, **options) as shop:
        seq = await shop.publish("orders.eu")
        for _ in range(deaths):
            worker = await shop.worker()
            await shop.admin.group_retry("billing")
            assert await worker.take() == [seq]
            worker.begin(seq)
            await worker.die()
        assert shop.group.dead == (deaths == CRASHES_MAX)


async def test_a_full_log_refuses_a_rejection_and_leaves_the_job_to_its_workers(autojump_clock):
    async with open_shop(mode="exclusive", limit=None) as shop:
        seq = await shop.publish("orders.eu")
        shop.node.has_space = False
        await shop.publish("clicks")
        with pytest.raises(StorageFull, match="no room for a dead letter"):
            await shop.rejections.group_reject("billing", seq)
        assert await (await shop.worker()).take() == [seq]


async def test_the_dry_run_of_a_seek_back_names_the_failed_job_that_it_does_not_skip(autojump_clock):
    async with open_shop(limit=None) as shop:
        failed, done = await shop.publish("orders.eu"), await shop.publish("orders.eu")
        await shop.settle(done, failed=[failed])
        plans = [await shop.admin.group_seek("billing", str(seq), 7, dry_run=True) for seq in (failed, done)]
        assert [(plan["discarded"], plan["kept"]) for plan in plans] == [(0, None), (0, failed)]
