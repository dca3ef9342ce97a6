"""Retention waits for a group's own jobs and dead letters, and for nothing else. Real logs, in virtual time."""

from __future__ import annotations

import pytest
import trio
from support.groups.shop import LIMIT, open_shop

from lanyinglog.errors import StorageFull, Trimmed
from lanyinglog.log.trimmer import Trimmer

pytestmark = pytest.mark.trio


async def test_a_group_without_a_worker_holds_only_from_its_first_job(autojump_clock):
    async with open_shop() as shop:
        info = await shop.pass_the_limit()
        assert (info["messages"], info["held_bytes"]) == (LIMIT, 0)
        order = await shop.publish("orders.eu")
        info = await shop.pass_the_limit()
        assert (info["first_seq"], info["held_by"], info["held_for"]) == (order, "billing", "jobs")
        assert info["held_bytes"] > 0
        row = await shop.admin.group_info("billing")
        assert (row["behind"], row["missed"]) == (1, 0)
        await shop.settle(order)
        assert (await shop.pass_the_limit())["messages"] == LIMIT
        assert (await shop.admin.group_info("billing"))["missed"] == 0


async def test_a_leader_that_does_not_trust_its_clock_yet_names_the_group_and_trims_nothing(
    monkeypatch, autojump_clock
):
    monkeypatch.setattr(Trimmer, "_steady_s", lambda *_: 0.0)
    async with open_shop(limit=None) as shop:
        await shop.service.admin.log_set(age_s=5)
        await shop.publish("clicks")
        await shop.publish("orders.eu")
        await shop.pass_the_limit()
        await trio.sleep(10)
        info = await shop.service.admin.log_info()
        assert (info["first_seq"], info["held_by"]) == (1, "billing")
        assert info["held_bytes"] > 0


async def test_a_hold_is_never_reported_for_messages_of_other_topics(autojump_clock):
    async with open_shop() as shop:
        for _ in range(100):
            await shop.publish("clicks", LIMIT)
            await trio.sleep(0.2)
            assert (await shop.service.admin.log_info())["held_bytes"] == 0


async def test_a_pending_dead_letter_holds_until_it_is_dropped(autojump_clock):
    async with open_shop() as shop:
        letter = await shop.reject(await shop.publish("orders.eu"))
        info = await shop.pass_the_limit()
        assert (info["first_seq"], info["held_for"]) == (letter, "dead_letters")
        await shop.admin.letters_drop("billing")
        assert (await shop.pass_the_limit())["messages"] == LIMIT


async def test_what_was_trimmed_before_a_group_got_hold_holds_nothing_and_stays_missed(autojump_clock):
    async with open_shop(hold=False) as shop:
        await shop.reject(await shop.publish("orders.eu"))
        await shop.settle(failed=[await shop.publish("orders.eu")])
        await shop.pass_the_limit()
        missed = (await shop.admin.group_set("billing", hold=True))["missed"]
        assert (await shop.pass_the_limit())["messages"] == LIMIT
        assert (await shop.admin.group_info("billing"))["missed"] == missed > 2


async def test_a_full_log_names_the_cures_without_loss_first_and_a_seek_frees_it(autojump_clock):
    async with open_shop() as shop:
        await shop.publish("orders.eu")
        await shop.pass_the_limit()
        shop.node.has_space = False
        await shop.publish("clicks")
        with pytest.raises(StorageFull, match=r"group billing: .*finish its jobs.*disk space.*group seek --to new"):
            await shop.publish("clicks")
        assert (await shop.service.admin.log_info())["full"]
        await shop.admin.group_seek("billing", "new", 7)
        await trio.sleep(10)
        assert shop.service.reader.first_seq > LIMIT
        assert (shop.group.missed, shop.group.settings.hold) == (1, True)


async def test_a_log_that_a_dead_letter_has_filled_advises_a_redrive_first(autojump_clock):
    async with open_shop() as shop:
        await shop.reject(await shop.publish("orders.eu"))
        await shop.pass_the_limit()
        shop.node.has_space = False
        await shop.publish("clicks")
        with pytest.raises(StorageFull, match=r"dlq redrive billing.*disk space.*dlq drop billing"):
            await shop.publish("clicks")


async def test_new_filters_count_the_jobs_that_they_discard_and_a_dry_run_changes_nothing(autojump_clock):
    async with open_shop(limit=None) as shop:
        done, failed = await shop.publish("orders.us"), await shop.publish("orders.us")
        await shop.settle(done, failed=[failed])
        for topic in ("orders.us", "orders.eu", "clicks"):
            await shop.publish(topic, 3)
        row = await shop.admin.group_set("billing", dry_run=True, filters=["orders.eu"])
        assert (row["discarded"], row["missed"], row["filters"]) == (4, 0, ["orders.>"])
        assert (await shop.admin.group_set("billing", dry_run=True, filters=[">"]))["discarded"] == 0
        row = await shop.admin.group_set("billing", filters=["orders.eu"])
        assert (row["discarded"], row["missed"]) == (4, 4)
        assert (await shop.admin.group_set("billing", filters=["orders.eu"]))["missed"] == 4, "a retry of the request"


@pytest.mark.parametrize(
    ("done", "failed", "to", "unfinished"),
    [
        pytest.param([2, 3, 4, 5, 6], [1], "5", [1, 5], id="back, past a job that waits for its retry"),
        pytest.param([2, 3, 4, 5, 6], [], "5", [1, 5], id="back, past a job that is running"),
        pytest.param([2, 4, 6], [1, 3, 5], "3", [1, 3, 5], id="back, after all jobs have failed"),
        pytest.param([2, 3, 4, 5, 6], [1], "6", [1], id="back, to where no job follows"),
        pytest.param([2, 4, 6], [1], "2", [3, 5], id="forward, to skip a job that blocks the others"),
        pytest.param([2, 3, 4, 5, 6], [1], "new", [], id="forward, to the end"),
    ],
)
async def test_a_seek_back_finishes_no_job(done, failed, to, unfinished, autojump_clock):
    async with open_shop(limit=None) as shop:
        for _ in range(3):
            await shop.publish("orders.eu")
            await shop.publish("clicks")
        await shop.settle(*done, failed=failed)
        await shop.admin.group_seek("billing", to, 7)
        assert shop.unfinished(1, 3, 5) == unfinished


async def test_a_seek_back_keeps_a_redriven_dead_letter(autojump_clock):
    async with open_shop(limit=None) as shop:
        rejected, done = await shop.publish("orders.eu"), await shop.publish("orders.eu")
        await shop.settle(done)
        letter = await shop.reject(rejected)
        await shop.admin.letters_redrive("billing")
        await shop.admin.group_seek("billing", str(done), 7)
        assert (list(shop.group.failed), shop.unfinished(rejected, done)) == ([letter], [done])


async def test_a_seek_forward_counts_the_jobs_that_it_skips_once_and_a_dry_run_changes_nothing(autojump_clock):
    async with open_shop(limit=None) as shop:
        done, failed, rejected = [await shop.publish("orders.eu") for _ in range(3)]
        await shop.settle(done, failed=[failed])
        await shop.publish("clicks", 5)
        first = await shop.publish("orders.eu", 10)
        await shop.reject(rejected)
        await shop.admin.letters_redrive("billing")
        plan = await shop.admin.group_seek("billing", "-3", 7, dry_run=True)
        assert (plan["discarded"], plan["missed"], shop.unfinished(first)) == (1 + 7 + 1, 0, [first])
        assert (await shop.admin.group_seek("billing", str(done), 7, dry_run=True))["discarded"] == 0
        for _ in range(2):
            assert (await shop.admin.group_seek("billing", "-3", 7))["missed"] == 9


@pytest.mark.parametrize("position", ["1", "2020-01-01T00:00Z"])
async def test_a_seek_to_a_position_that_retention_has_passed_is_refused(position, autojump_clock):
    async with open_shop() as shop:
        first_seq = (await shop.pass_the_limit())["first_seq"]
        with pytest.raises(Trimmed) as caught:
            await shop.admin.group_seek("billing", position, 7)
        assert (caught.value.hint, shop.group.sought_at) == (str(first_seq), 0)
        assert (await shop.admin.group_seek("billing", "first", 7))["floor"] == first_seq - 1


async def test_only_a_new_group_is_refused_a_start_that_retention_has_passed(autojump_clock):
    async with open_shop() as shop:
        await shop.pass_the_limit()
        term = await shop.coordinator.term()
        await term.find("billing", {"filters": ["orders.>"]}, 1)
        with pytest.raises(Trimmed):
            await term.find("index", {"filters": ["orders.>"]}, 1)
        assert (await term.find("index", {"filters": ["orders.>"]}, 0)).dispatcher.group.floor > LIMIT
