"""Which logs get the default rules, and how those differ from a user's."""

from __future__ import annotations

import pytest
from session.harness import batch
from support.machine.group_log import MESSAGES, Log

from lanyinglog.errors import BadRequest
from lanyinglog.format.default_rules import DEFAULT_AGE_S, DEFAULT_TOPICS, PUSH_TOPICS, listed_rules
from lanyinglog.format.levels import RULES_SINCE
from lanyinglog.format.mqtt_sessions import outbox_topic
from lanyinglog.format.results import Stored
from lanyinglog.format.rooms import ROOMS_TOPIC
from lanyinglog.format.routes import MAIN, LogRoute, Routes
from lanyinglog.format.tables import AGES_TABLE, table_topic
from lanyinglog.format.topics import REPLY_PREFIX
from lanyinglog.machine.commands import (
    KIND_BATCH,
    KIND_GROUP,
    KIND_LEVEL,
    KIND_RULE,
    KIND_SETTINGS,
    KIND_WATERMARK,
    encode_entry,
)
from lanyinglog.machine.eras import first_entries
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.members import Members
from lanyinglog.machine.retention import encode_settings
from lanyinglog.machine.rules import RuleChange, Watermark
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.push.names import PLANNER_FILTERS, PLANNER_GROUP, RECEIPTS_TOPIC

RESTORE = first_entries(7, Members.of({"n1": "n1:1"}), backup=8, timestamp=1)
SHORT_LIMITS = [{"age_s": 60}, {"messages": 1_000}]


def level(number):
    return encode_entry(1, [(KIND_LEVEL, encode_level(number, "1.0"))])


def defaults_of(machine):
    return {rule.topics for rule in machine.purges.purged.rules if rule.is_default}


@pytest.mark.parametrize(
    ("before", "has_defaults"),
    [
        pytest.param([], True, id="new"),
        pytest.param([level(RULES_SINCE - 1)], False, id="it began at a lower level"),
        pytest.param([encode_entry(1, [(KIND_BATCH, batch(1, ["a"]))])], False, id="it is from before levels"),
        pytest.param(RESTORE, False, id="restored without a message"),
    ],
)
def test_only_a_new_log_gets_default_rules_and_a_checkpoint_keeps_them(before, has_defaults):
    machine, loaded = StateMachine(), StateMachine()
    for index, entry in enumerate([*before, level(RULES_SINCE)], 1):
        machine.apply(index, entry)
    loaded.load(machine.applied, [(key, row) for key, row in machine.take_checkpoint().rows.items() if row is not None])
    assert defaults_of(machine) == defaults_of(loaded) == (set(DEFAULT_TOPICS) if has_defaults else set())


def test_they_cover_the_bookkeeping_and_nothing_of_the_application():
    rules = Log().machine.rules.rules
    for topic in (RECEIPTS_TOPIC, ROOMS_TOPIC, table_topic(AGES_TABLE), outbox_topic("a1"), REPLY_PREFIX + "x"):
        assert rules.deciding(topic).age_s == DEFAULT_AGE_S
    for topic in ("orders", "push.sent", table_topic("stock"), "$dead.billing", "$sys.access"):
        assert rules.deciding(topic) is None


@pytest.mark.parametrize("limit", SHORT_LIMITS, ids=str)
def test_a_default_rule_refuses_no_limit_and_can_be_removed_beside_one(limit):
    log = Log()
    assert isinstance(log.give(KIND_SETTINGS, encode_settings(limit)), Stored)
    assert isinstance(log.give(KIND_RULE, RuleChange(PUSH_TOPICS, remove=True).encode()), Stored)
    assert log.machine.rules.rules.get(PUSH_TOPICS) is None


@pytest.mark.parametrize("limit", SHORT_LIMITS, ids=str)
def test_a_default_rule_that_a_user_sets_is_an_ordinary_one_even_with_the_same_age(limit):
    log = Log()
    log.give(KIND_RULE, RuleChange(PUSH_TOPICS, DEFAULT_AGE_S).encode())
    assert defaults_of(log.machine) == set(DEFAULT_TOPICS) - {PUSH_TOPICS}
    assert isinstance(log.give(KIND_SETTINGS, encode_settings(limit)), BadRequest)


@pytest.mark.parametrize(
    ("options", "start", "result"),
    [
        pytest.param(None, 0, BadRequest, id="no planner"),
        pytest.param({}, 1, BadRequest, id="it has jobs"),
        pytest.param({"hold": False}, MESSAGES + 1, BadRequest, id="it holds nothing"),
        pytest.param({"filters": ["$push.notify"]}, MESSAGES + 1, BadRequest, id="it has other filters"),
        pytest.param({}, MESSAGES + 1, Stored, id="it has planned all"),
    ],
)
def test_the_default_rule_for_push_passes_only_what_is_planned(options, start, result):
    log = Log()
    if options is not None:
        settings = {"filters": list(PLANNER_FILTERS), "hold": True, **options}
        assert isinstance(log.give(KIND_GROUP, encode_change("create", PLANNER_GROUP, settings, start)), Stored)
    revision = log.machine.rules.rules.get(PUSH_TOPICS).revision
    assert isinstance(log.give(KIND_WATERMARK, Watermark(PUSH_TOPICS, revision, MESSAGES).encode()), result)


def test_a_users_rules_are_listed_first_and_no_default_for_the_topics_of_another_log():
    log = Log()
    log.give(KIND_RULE, RuleChange("chat", 60).encode())
    rules, routes = log.machine.rules.rules, Routes([LogRoute("chat", "a1", ("chat",))])
    assert [rule.topics for rule in listed_rules(rules, routes, MAIN)] == ["chat", *sorted(DEFAULT_TOPICS)]
    assert [rule.topics for rule in listed_rules(rules, routes, "chat")] == ["chat"]
