"""A purge or a change of filters settles every open job that it hides. All in virtual time."""

import pytest
import trio
from support.groups.shop import open_shop

from lanyinglog.wire.groups import AckKind

pytestmark = pytest.mark.trio
DAY_S = 86_400


async def purge(shop):
    await shop.purge("orders.test")


async def change_filters(shop):
    await shop.admin.group_set("billing", filters=["orders.eu"])


async def fail_it(shop, worker, seq):
    await worker.end(seq, AckKind.FAIL, DAY_S)


async def fail_it_and_die(shop, worker, seq):
    await fail_it(shop, worker, seq)
    await worker.die()


async def pause(shop, worker, seq):
    await shop.admin.group_pause("billing", True)
    await worker.end(seq, AckKind.RELEASE)


async def die(shop, worker, seq):
    await worker.die()


@pytest.mark.parametrize("mode", ["shared", "key_shared", "exclusive"])
@pytest.mark.parametrize("leave_open", [fail_it, fail_it_and_die, pause, die])
@pytest.mark.parametrize(("hide", "missed"), [(purge, 0), (change_filters, 1)])
async def test_a_hidden_job_does_not_hold_back_retention(mode, leave_open, hide, missed, autojump_clock):
    async with open_shop(mode=mode) as shop:
        seq = await shop.publish("orders.test")
        worker = await shop.worker()
        assert await worker.take() == [seq]
        await leave_open(shop, worker, seq)
        await hide(shop)
        assert (await shop.pass_the_limit())["first_seq"] > seq
        row = await shop.admin.group_info("billing")
        assert (row["failed"], row["behind"], row["missed"]) == (0, 0, missed)


@pytest.mark.parametrize("mode", ["key_shared", "exclusive"])
async def test_a_purged_job_that_waits_for_its_retry_no_longer_blocks_its_key(mode, autojump_clock):
    async with open_shop(mode=mode, limit=None) as shop:
        seq = await shop.publish("orders.test")
        worker = await shop.worker()
        await worker.take()
        await fail_it(shop, worker, seq)
        later = await shop.publish("orders.eu")
        assert await worker.take() == []
        await purge(shop)
        assert shop.unfinished(seq) == []
        assert await worker.take() == [later]


@pytest.mark.parametrize("kind", [AckKind.ACK, AckKind.FAIL])
async def test_a_purged_job_that_is_running_keeps_its_key_until_the_attempt_ends(kind, autojump_clock):
    async with open_shop(mode="key_shared", limit=None) as shop:
        seq = await shop.publish("orders.test")
        running, other = await shop.worker(), await shop.worker()
        assert await running.take() == [seq]
        await purge(shop)
        later = await shop.publish("orders.eu")
        assert await other.take() == []
        await running.end(seq, kind, DAY_S if kind is AckKind.FAIL else None)
        assert await other.take() == [later]
        assert (shop.unfinished(seq), shop.group.missed) == ([], 0)
        assert not (await shop.coordinator.term()).dispatcher("billing").reading.hidden


async def test_a_purge_settles_no_failed_job_that_it_does_not_hide(autojump_clock):
    async with open_shop(limit=None) as shop:
        seqs = [await shop.publish(topic) for topic in ("orders.eu", "orders.test", "orders.eu", "orders.test")]
        rejected = await shop.publish("orders.eu")
        await shop.settle(failed=seqs)
        letter = await shop.reject(rejected)
        await shop.admin.letters_redrive("billing")
        await trio.sleep(4)  # the dispatcher that does not know these failures ends
        await purge(shop)
        await trio.sleep(4)
        assert list(shop.group.failed) == [seqs[0], seqs[2], letter]


async def test_retention_passes_a_failed_job_whose_purge_was_interrupted(autojump_clock):
    async with open_shop() as shop:
        hidden, kept = await shop.publish("orders.test"), await shop.publish("orders.eu")
        await shop.settle(failed=[hidden, kept])
        await shop.service.admin.topic_purge("orders.test", 7)
        assert (await shop.pass_the_limit())["first_seq"] == kept


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_a_purge_settles_the_redriven_dead_letter_of_its_message(is_interrupted, autojump_clock):
    async with open_shop() as shop:
        seq, worker = await shop.publish("orders.test"), await shop.worker()
        await worker.take()
        await worker.end(seq, AckKind.REJECT)
        await worker.die()
        await shop.admin.letters_redrive("billing")
        [letter] = shop.group.failed
        if is_interrupted:
            await shop.service.admin.topic_purge("orders.test", 7)
        else:
            await purge(shop)
            assert not shop.group.failed
        assert (await shop.pass_the_limit())["first_seq"] > letter
        assert shop.group.missed == 0
