"""Groups hold back only the retention rules of their own topics, or go on over what has expired. In virtual time."""

from __future__ import annotations

import pytest
import trio
from support.groups.shop import open_shop

from lanyinglog.diagnostics.checks import check_retention
from lanyinglog.errors import Trimmed
from lanyinglog.groups import holding
from lanyinglog.groups.fate_admin import FateAdmin
from lanyinglog.groups.letter_admin import LetterAdmin
from lanyinglog.wire.groups import AckKind

pytestmark = pytest.mark.trio
AGE_S = 20


async def give_age(shop, *filters):
    for topics in filters:
        await shop.service.admin.rule_set(topics, AGE_S)


async def aged(shop):
    """Lets all messages so far become too old, and returns the rules of `log_info` by their filters."""
    await trio.sleep(2 * AGE_S)
    return {rule["topics"]: rule for rule in (await shop.service.admin.log_info())["rules"]}


def hold_of(rule):
    return rule["first_seq"], rule["held_by"], rule["held_for"]


async def missed(shop, group="billing"):
    return (await shop.admin.group_info(group))["missed"]


async def test_a_group_holds_the_rule_of_its_topics_from_its_first_job_and_no_other_rule(autojump_clock):
    async with open_shop(limit=None) as shop:
        await give_age(shop, "orders.>", ">")
        done, _, job, tick = [await shop.publish(topic) for topic in ("orders.eu", "ticks") * 2]
        await shop.settle(done)
        rules = await aged(shop)
        assert hold_of(rules["orders.>"]) == (done + 1, "billing", "jobs")
        assert hold_of(rules[">"]) == (tick + 1, None, None)
        [finding] = check_retention(await shop.service.admin.log_info())
        assert "orders.> are kept beyond their age only because the group billing has unfinished jobs" in str(finding)
        await shop.settle(job)
        assert hold_of((await aged(shop))["orders.>"]) == (job + 1, None, None)
        assert await missed(shop) == 0


@pytest.mark.parametrize("has_worker", [False, True])
async def test_an_idle_group_holds_nothing_and_is_never_named_in_a_log_without_limits(has_worker, autojump_clock):
    async with open_shop(limit=None) as shop:
        if has_worker:
            await shop.worker()
        await give_age(shop, ">")
        for _ in range(60):
            tick = await shop.publish("ticks")
            await trio.sleep(1)
            assert (await shop.service.admin.log_info())["rules"][0]["held_by"] is None
        assert (await aged(shop))[">"]["first_seq"] == tick + 1
        assert await missed(shop) == 0


async def test_idle_groups_share_their_searches_and_each_stops_at_its_own_job(monkeypatch, autojump_clock):
    searches, first_matching = [], holding.first_matching

    async def counted(*arguments):
        searches.append(arguments)
        return await first_matching(*arguments)

    monkeypatch.setattr(holding, "first_matching", counted)
    async with open_shop(limit=None) as shop:
        term = await shop.coordinator.term()
        for number in range(100):
            await term.change("create", f"g{number}", {"filters": [f"users.{number}.>"]}, 1)
        tick, job, last = [await shop.publish(topic) for topic in ("ticks", "users.37.mail", "ticks")]
        await give_age(shop, ">")
        assert hold_of((await aged(shop))[">"]) == (tick + 1, "g37", "jobs")
        floors = {name: group.floor for name, group in shop.service.reader.group_table.items()}
        assert (floors.pop("g37"), set(floors.values())) == (job - 1, {last})
        assert len(searches) < 30


async def test_a_dead_letter_outlives_its_job_and_holds_its_own_rule_until_it_is_finished(autojump_clock):
    async with open_shop(limit=None) as shop:
        await give_age(shop, "orders.>", "$dead.>")
        job, worker = await shop.publish("orders.eu"), await shop.worker()
        await worker.take()
        await worker.end(job, AckKind.REJECT)
        rules, letter = await aged(shop), shop.group.letters.first
        assert hold_of(rules["orders.>"]) == (job + 1, None, None)
        assert hold_of(rules["$dead.>"]) == (1, "billing", "dead_letters")
        await worker.die()
        await shop.admin.letters_redrive("billing")
        assert hold_of((await aged(shop))["$dead.>"]) == (1, "billing", "jobs")
        worker = await shop.worker()
        assert await worker.take() == [letter]
        await worker.end(letter)
        assert hold_of((await aged(shop))["$dead.>"]) == (letter + 1, None, None)
        assert await missed(shop) == 0


async def test_a_group_without_hold_goes_on_and_counts_what_has_expired(autojump_clock):
    async with open_shop(limit=None, hold=False) as shop:
        await give_age(shop, "orders.>")
        await shop.publish("orders.eu", 3)
        await aged(shop)
        job = await shop.publish("orders.eu")
        row = await shop.admin.group_info("billing")
        assert (row["missed"], row["behind"], row["behind_exact"]) == (3, 1, True)
        assert await (await shop.worker()).take() == [job]
        assert (shop.group.missed, await missed(shop)) == (3, 3)


async def test_a_group_never_counts_what_a_rule_for_other_topics_has_removed(autojump_clock):
    async with open_shop(limit=None, hold=False) as shop:
        await give_age(shop, "ticks")
        job, _ = await shop.publish("orders.eu"), await shop.publish("ticks", 5)
        assert (await aged(shop))["ticks"]["first_seq"] > job
        assert await (await shop.worker()).take() == [job]
        assert await missed(shop) == 0


async def test_a_group_of_several_rules_gets_the_jobs_that_remain_and_a_clear_hides_no_later_loss(autojump_clock):
    async with open_shop(limit=None, hold=False) as shop:
        await give_age(shop, "orders.test")
        job, _ = await shop.publish("orders.eu"), await shop.publish("orders.test", 5)
        await aged(shop)
        assert await missed(shop) == 6, "an upper bound, until it has read them"
        assert (await shop.admin.group_clear_missed("billing"))["missed"] == 0
        worker = await shop.worker()
        assert await worker.take() == [job]
        await worker.end(job)
        await worker.die()
        await shop.publish("orders.test")
        await aged(shop)
        assert await (await shop.worker()).take() == []
        assert await missed(shop) == 1


async def test_a_queued_job_is_not_delivered_once_it_has_expired(autojump_clock):
    async with open_shop(limit=None, hold=False) as shop:
        await give_age(shop, "orders.>")
        worker = await shop.worker()
        await shop.publish("orders.eu")
        await aged(shop)
        assert (await worker.take(), await missed(shop)) == ([], 1)


async def test_expired_dead_letters_and_failed_jobs_are_missed_and_hold_nothing_when_the_group_gets_hold(
    autojump_clock,
):
    async with open_shop(limit=None, hold=False) as shop:
        await give_age(shop, ">")
        failed = await shop.publish("orders.eu")
        await shop.settle(failed=[failed])
        await shop.reject(await shop.publish("orders.eu"))
        await aged(shop)
        row, letters = await shop.admin.group_info("billing"), LetterAdmin(shop.service, shop.coordinator)
        assert (row["letters"], row["letter_seqs"], row["letters_missed"], row["missed"]) == (0, [], 1, 2)
        assert (await letters.letters_search("billing"))["after"] is None
        assert (await shop.admin.letters_redrive("billing"))["done"] == 0
        fate = await FateAdmin(shop.service.reader, shop.coordinator).message_fate(failed)
        assert (fate["retained"], fate["rows"][0]["why"]) == (False, "removed")
        await shop.admin.group_set("billing", hold=True)
        await shop.service.admin.log_set(age_s=AGE_S)
        await aged(shop)
        assert (shop.service.reader.first_seq > 3, await missed(shop)) == (True, 2)


@pytest.mark.parametrize(("filter", "first", "hint"), [("orders.test", 3, "3"), ("orders.>", 1, None)])
async def test_a_position_that_a_watermark_has_passed_is_refused_and_first_begins_after_the_floor(
    filter, first, hint, autojump_clock
):
    async with open_shop(limit=None, hold=False) as shop:
        await give_age(shop, "orders.test")
        for topic in ("orders.eu", "orders.test"):
            await shop.publish(topic)
        await aged(shop)
        term, options = await shop.coordinator.term(), {"filters": [filter]}
        with pytest.raises(Trimmed) as refused:
            await term.find("late", options, 1)
        assert refused.value.hint == hint
        await term.find("late", options, 0)
        assert shop.service.reader.group_table["late"].floor == first - 1
        with pytest.raises(Trimmed):
            await shop.admin.group_seek("late", "2", 7)
        for number, to in enumerate(("first", "-5"), 8):
            assert (await shop.admin.group_seek("late", to, number))["missed"] == 0
        await term.find("last", {"filters": ["orders.>"]}, 1, accepts_expiry=True)
        assert await missed(shop, "last") == 0
