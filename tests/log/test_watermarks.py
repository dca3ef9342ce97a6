"""The leader moves each rule's watermark by its clock. Real logs, in virtual time."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from support.cycles import without_collector
from support.groups.shop import Shop
from support.log_cluster import log_cluster

from lanyinglog.format import codec
from lanyinglog.format.default_rules import DEFAULT_TOPICS
from lanyinglog.format.retention_rules import RULES_MAX
from lanyinglog.log.watermarks import _NewestRun
from lanyinglog.wire.replies import FRAME_BYTES_MAX

pytestmark = pytest.mark.trio


class Log(Shop):
    def __init__(self, node):
        super().__init__(node, None)
        self.rule_set = node.service.admin.rule_set

    @property
    def watermarks(self):
        return {rule.topics: rule.watermark for rule in self.service.reader.purged.rules if not rule.is_default}


@asynccontextmanager
async def open_log():
    async with log_cluster(1) as cluster:
        cluster.nursery.start_soon(cluster.leader.service.watermarks.run)
        yield Log(cluster.leader)


async def test_a_watermark_is_the_end_of_the_newest_old_run_of_its_own_topics(autojump_clock):
    async with open_log() as log:
        for topics, age_s in ((">", 20), ("orders.>", None), ("chat.>", 20), ("unused", 1)):
            await log.rule_set(topics, age_s)
        for topic, count in (("chat.a", 3), ("$dead.billing", 2), ("orders.eu", 1)):
            await log.publish(topic, count)
        await trio.sleep(19)
        await log.publish("chat.a")
        assert not any(log.watermarks.values())
        await trio.sleep(5)
        assert log.watermarks == {">": 5, "orders.>": 0, "chat.>": 3, "unused": 0}


async def test_the_search_for_a_watermark_is_freed_without_the_collector(autojump_clock):
    async with open_log() as log:
        await log.rule_set("ticks", 1)
        await log.publish("ticks")
        with without_collector(_NewestRun) as searches:
            await trio.sleep(5)
            assert (log.watermarks["ticks"], searches()) == (1, 0)


async def test_a_watermark_moves_at_once_after_its_rule_is_set_and_then_once_a_minute(autojump_clock):
    async with open_log() as log:
        for _ in range(90):
            await log.publish("ticks")
            await trio.sleep(10)
        await log.rule_set("ticks", 700)
        seen = []
        for _ in range(100):
            await trio.sleep(1.5)
            seen.append(log.watermarks["ticks"])
        assert seen[0] > 0
        assert len(set(seen)) == 3


async def test_nothing_expires_by_a_clock_that_has_jumped_until_it_has_been_steady(autojump_clock):
    async with open_log() as log:
        await log.rule_set("ticks", 30)
        await trio.sleep(40)
        await log.publish("ticks")
        log.node.wall_error_s = 86_400
        await trio.sleep(25)
        assert log.watermarks == {"ticks": 0}
        await trio.sleep(10)
        assert log.watermarks == {"ticks": 1}


async def test_a_message_from_the_future_expires_when_the_node_has_had_it_for_its_age(autojump_clock):
    async with open_log() as log:
        await log.rule_set("ticks", 30)
        log.node.wall_error_s = 86_400
        await log.publish("ticks")
        log.node.wall_error_s = 0
        await trio.sleep(25)
        assert log.watermarks == {"ticks": 0}
        await trio.sleep(15)
        assert log.watermarks == {"ticks": 1}


@pytest.mark.parametrize(("is_drill", "has_space", "watermark"), [(True, True, 0), (False, False, 1)])
async def test_messages_expire_on_a_full_disk_but_not_in_a_drill(is_drill, has_space, watermark, autojump_clock):
    async with open_log() as log:
        await log.rule_set("ticks", 5)
        await log.publish("ticks")
        log.node.core.hooks.is_drill, log.node.has_space = lambda: is_drill, has_space
        await log.publish("other")
        await trio.sleep(15)
        assert (log.node.core.is_full, log.watermarks) == (not has_space, {"ticks": watermark})


@pytest.mark.parametrize("age_s", [None, 2], ids=["it is behind", "it is ahead"])
async def test_a_removed_rule_follows_the_rule_around_it_and_then_goes(age_s, autojump_clock):
    async with open_log() as log:
        await log.rule_set(">", 10)
        await log.rule_set("chat", age_s)
        for second in range(40):
            await log.publish("chat")
            await log.publish("ticks")
            await trio.sleep(1)
            if second == 20:
                info = await log.rule_set("chat", remove=True)
                assert [rule["topics"] for rule in info["rules"] if not rule["default"]] == [">"]
                assert "chat" in log.watermarks
        assert list(log.watermarks) == [">"]


async def test_a_removed_rule_without_one_around_it_stays_until_the_log_begins_after_its_watermark(autojump_clock):
    async with open_log() as log:
        await log.rule_set("chat", 2)
        await log.publish("chat")
        await trio.sleep(5)
        await log.rule_set("chat", remove=True)
        await log.publish("chat")
        await trio.sleep(10)
        assert log.watermarks == {"chat": 1}
        await log.service.admin.log_set(age_s=2)
        await trio.sleep(20)
        assert log.watermarks == {}


async def test_the_most_rules_with_the_longest_names_fit_a_reply(autojump_clock):
    async with open_log() as log:
        for number in range(RULES_MAX - len(DEFAULT_TOPICS)):
            info = await log.rule_set(f"{number:03}." + "x" * 251, 86_400)
        for rule in info["rules"]:
            rule |= {"held_by": "g" * 200, "held_for": "dead_letters"}
        assert len(info["rules"]) == RULES_MAX
        assert len(codec.pack(info)) < FRAME_BYTES_MAX // 4
