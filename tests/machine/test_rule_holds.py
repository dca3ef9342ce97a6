"""No entry moves a watermark over a hold, or by an age that has changed since."""

from __future__ import annotations

import pytest
from support.machine.group_log import MESSAGES, Log

from lanyinglog.errors import BadRequest
from lanyinglog.format.mqtt_sessions import OUTBOX
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import KIND_GROUP, KIND_RULE, KIND_WATERMARK
from lanyinglog.machine.groups import Group, encode_change
from lanyinglog.machine.mqtt.outbox import OutboxProgress
from lanyinglog.machine.rule_holds import Hold
from lanyinglog.machine.rules import RuleChange, Watermark
from lanyinglog.machine.state_machine import StateMachine


def with_rules(*filters):
    log = Log()
    for topics in filters:
        log.give(KIND_RULE, RuleChange(topics, 60).encode())
    return log


def watermark(log, topics, seq=MESSAGES):
    return Watermark(topics, log.machine.rules.rules.get(topics).revision, seq).encode()


def held_seqs(log):
    return {topics: hold.seq for topics, hold in log.machine.rule_holds.holds().items()}


@pytest.mark.parametrize(("topics", "result"), [("orders", BadRequest), ("ticks", Stored), (">", Stored)])
def test_a_watermark_passes_the_jobs_of_a_group_only_in_the_rules_of_other_topics(topics, result):
    log = with_rules("orders", "ticks", ">")
    assert isinstance(log.give(KIND_WATERMARK, watermark(log, topics)), result)


def test_a_hold_follows_each_change_of_its_group_and_of_the_rules():
    log = with_rules(">")
    log.settle((1, 9))
    assert held_seqs(log) == {">": 9}
    log.give(KIND_RULE, RuleChange("orders", 60).encode())
    assert held_seqs(log) == {"orders": 9}
    for change, held in [
        (("seek", "g", 4, 7), {"orders": 4}),
        (("set", "g", {"filters": ["*"]}), {"orders": 4, ">": 4}),
        (("set", "g", {"hold": False}), {}),
        (("create", "late", {"filters": ["ticks"]}, 2), {">": 2}),
        (("remove", "late"), {}),
    ]:
        log.give(KIND_GROUP, encode_change(*change))
        assert held_seqs(log) == held, change


def test_a_rule_concerns_only_the_groups_of_its_topics():
    log = with_rules("orders", "ticks")
    log.give(KIND_GROUP, encode_change("create", "chart", {"filters": ["ticks"]}, 2))
    holds = log.machine.rule_holds
    holds.holds()
    assert [holds.groups_of(rules) for rules in (["orders"], ["ticks"])] == [["g"], ["chart"]]


def test_the_outbox_holds_its_rule_until_its_messages_are_forwarded():
    log = with_rules("$mqtt.>")
    log.machine.mqtt.outbox.by_log["a"] = OutboxProgress(last_seq=9, forwarded=4)
    assert log.machine.rule_holds.holds() == {"$mqtt.>": Hold(5, OUTBOX, None)}
    assert isinstance(log.give(KIND_WATERMARK, watermark(log, "$mqtt.>")), BadRequest)
    log.machine.mqtt.outbox.advance("a", 0, 0, 9, new_since=None)
    assert isinstance(log.give(KIND_WATERMARK, watermark(log, "$mqtt.>")), Stored)


def test_the_watermark_of_a_removed_rule_is_refused_if_the_rule_around_it_has_got_another_age():
    log = with_rules("ticks.>", "ticks.a")
    log.give(KIND_WATERMARK, watermark(log, "ticks.>"))
    log.give(KIND_RULE, RuleChange("ticks.a", remove=True).encode())
    chosen = watermark(log, "ticks.a")
    log.give(KIND_RULE, RuleChange("ticks.>", None).encode())
    assert isinstance(log.give(KIND_WATERMARK, chosen), BadRequest)


def test_a_group_stores_when_its_missed_messages_were_cleared():
    log = Log()
    log.give(KIND_GROUP, encode_change("clear", "g", 0, 1, True))
    assert Group.of_row(log.group.row()).cleared_at == log.machine.applied


def test_the_holds_are_the_same_after_a_restart():
    log = with_rules("orders", "$dead.>")
    log.transact(1, is_dead_letter=True)
    restarted = StateMachine()
    restarted.load(log.machine.applied, log.machine.take_checkpoint().rows.items())
    expected = {"orders": Hold(2, "g", "jobs"), "$dead.>": Hold(MESSAGES + 1, "g", "dead_letters")}
    assert restarted.rule_holds.holds() == log.machine.rule_holds.holds() == expected
