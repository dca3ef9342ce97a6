"""The default rules of a new log, on real logs in virtual time."""

from __future__ import annotations

import pytest
import trio
from support.groups.shop import open_shop
from support.log_cluster import LogCluster, log_cluster

from lanyinglog.format.default_rules import DEFAULT_AGE_S, DEFAULT_TOPICS, PUSH_TOPICS
from lanyinglog.format.owners import BACKEND
from lanyinglog.log import watermarks
from lanyinglog.machine import rules
from lanyinglog.machine.commands import KIND_LEVEL
from lanyinglog.machine.rule_holds import RuleHolds
from lanyinglog.push.names import PLANNER_FILTERS, PLANNER_GROUP

pytestmark = pytest.mark.trio
AGE_S = 5


@pytest.mark.parametrize("has_level", [False, True], ids=["before the level", "with the level in flight"])
async def test_all_nodes_have_them_although_the_first_leader_is_cut_off(has_level, autojump_clock, monkeypatch):
    cut_off, send = [], LogCluster.send

    def send_until_cut_off(cluster, sender, to, message):
        send(cluster, sender, to, message)
        if sender.leads and not cut_off:
            is_queued = any(command[0] == KIND_LEVEL for command in sender.core.batcher.queue)
            if not has_level or (sender.core._waits(KIND_LEVEL) and not is_queued):
                cut_off.append(sender)
                cluster.isolate(sender)
        if cut_off and sender.leads and sender is not cut_off[0]:
            cluster.isolate(None)

    monkeypatch.setattr(LogCluster, "send", send_until_cut_off)
    async with log_cluster() as cluster:
        assert cut_off and cluster.leader is not cut_off[0]
        found = {tuple(node.service.reader.purged.rules) for node in cluster.alive}
        [of_all] = found
        assert {(rule.topics, rule.age_s) for rule in of_all} == {(topics, DEFAULT_AGE_S) for topics in DEFAULT_TOPICS}


async def test_bookkeeping_expires_but_a_notification_only_when_it_is_planned(autojump_clock, monkeypatch):
    monkeypatch.setattr(rules, "DEFAULT_AGE_S", AGE_S)
    async with open_shop(limit=None) as shop:

        async def aged():
            await trio.sleep(4 * AGE_S)
            listed = (await shop.service.admin.log_info())["rules"]
            return {rule["topics"]: (rule["first_seq"], rule["held_by"]) for rule in listed}

        event, notification, reply = [
            await shop.publish(topic) for topic in ("$push.events", "$push.notify", "_reply.a")
        ]
        found = await aged()
        assert (found[PUSH_TOPICS], found["_reply.>"]) == ((1, None), (reply + 1, None))

        term = await shop.coordinator.term()
        await term.find(PLANNER_GROUP, {"filters": list(PLANNER_FILTERS), "hold": True}, 0, creator=BACKEND)
        assert (await aged())[PUSH_TOPICS] == (event + 1, PLANNER_GROUP)

        await shop.admin.group_seek(PLANNER_GROUP, "new", 1)
        assert (await aged())[PUSH_TOPICS] == (notification + 1, None)


async def test_they_make_the_leader_visit_no_group_while_no_message_is_old(autojump_clock, monkeypatch):
    monkeypatch.setattr(RuleHolds, "holds", lambda self: pytest.fail("all groups were visited"))
    async with open_shop(limit=None) as shop:
        await shop.publish("_reply.a")
        await trio.sleep(3 * watermarks.CHECK_S)
