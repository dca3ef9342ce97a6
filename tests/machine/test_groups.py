"""A group's progress against a model that keeps a set of open messages.

Commands are given as entries, so the whole way through the machine is tried.
"""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.machine.group_log import MESSAGES, Log, _batch
from support.mqtt_machine import MqttMachine

from lanyinglog.errors import BadRequest, LanyingError, Lost, UnknownGroup
from lanyinglog.format.groups import GroupSettings, Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import (
    KIND_BATCH,
    KIND_GROUP,
    KIND_LEVEL,
    KIND_SETTLEMENT,
    KIND_TRANSACTION,
    SINCE,
    encode_entry,
    join_transaction,
)
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.groups import LETTERS_MAX, Group, Settlement, check_change, encode_change, encode_settlements
from lanyinglog.machine.state_machine import StateMachine, locate_runs
from lanyinglog.machine.transaction import Preconditions
from lanyinglog.wire.fields import SEQ_MAX

SEQS = st.integers(1, MESSAGES)


@given(st.lists(st.tuples(st.sampled_from(["settle", "fail", "transact"]), SEQS, SEQS), max_size=20))
def test_messages_are_open_until_they_are_settled(steps: list[tuple[str, int, int]]) -> None:
    log, model = Log(), set(range(1, MESSAGES + 1))
    for what, one, other in steps:
        if what == "settle":
            log.settle((one, other))
            model -= set(range(one, other))
        elif what == "fail":
            log.settle(failures=[(one, 1, 7)])
            assert (one in log.group.failed) == (one in model), "a message that was settled can't fail any more"
        else:
            before = log.machine.last_seq
            result = log.transact(one)
            assert isinstance(result, Stored if one in model else Lost)
            assert log.machine.last_seq == before + (one in model), "both happen, or neither"
            model.discard(one)
        assert log.open() == model


@pytest.mark.parametrize("mode", Mode)
def test_a_group_of_a_checkpoint_has_its_mode(mode: Mode) -> None:
    """Text that only looks like a mode once made every group an exclusive one after a restart."""
    group = Group(GroupSettings(("orders.>",), mode), 1, RangeSet())
    assert Group.of_row(group.row()).settings.mode is mode


def test_a_settlement_that_only_counts_reaches_the_checkpoint() -> None:
    """Otherwise the count would depend on when a node has restarted."""
    log = Log()
    groups = log.machine.groups
    groups.take_changes()
    log.give(KIND_SETTLEMENT, encode_settlements([Settlement("g", log.group.revision, RangeSet(), missed=3)]))
    assert Group.of_row(groups.take_changes()[b"g"]).missed == 3


def test_a_group_with_more_gaps_than_were_planned_can_be_loaded_again() -> None:
    """Each dead letter can leave a gap, and nothing limits them. At 32,769 gaps no node could start any more."""
    group = Group(GroupSettings(("orders.>",)), 1, RangeSet((seq, seq + 1) for seq in range(1, 500_000, 2)))
    assert Group.of_row(group.row()) == group


def test_a_failed_message_leaves_no_gap() -> None:
    log = Log()
    log.settle((1, 3), (4, MESSAGES + 1), failures=[(3, 1, 99)])
    assert log.group.floor == MESSAGES
    assert log.group.failed == {3: (1, 99, 0)}
    assert log.open() == {3}


def test_a_dead_letter_is_delivered_again_to_its_group() -> None:
    log = Log()
    letter = log.transact(2, is_dead_letter=True)
    assert isinstance(letter, Stored)
    assert (log.group.dead, list(log.group.letters)) == (1, [(letter.first_seq, letter.first_seq + 1)])
    log.give(KIND_GROUP, encode_change("redrive", "g", 1, 99))
    assert letter.first_seq in log.group.failed
    assert not log.group.letters


@pytest.mark.parametrize("seed", range(20))
def test_retention_waits_for_the_group_that_is_furthest_behind(seed: int) -> None:
    log, source = Log(), random.Random(seed)
    for step in range(1_500):
        name, seq = source.choice("abc"), source.randint(1, MESSAGES)
        group = log.machine.groups.table.get(name)
        if group is None:
            options = {"filters": ["orders"], "hold": source.random() < 0.8}
            log.give(KIND_GROUP, encode_change("create", name, options, seq))
        elif step % 40 == 0:
            log.give(KIND_GROUP, encode_change("remove", name))
        elif step % 4 == 0:
            log.give(KIND_GROUP, encode_change("redrive", name, 0, 1 << 40))
        elif group.is_open(seq):
            preconditions = Preconditions([(name, group.number, seq)], is_dead_letter=source.random() < 0.5).encode()
            log.give(KIND_TRANSACTION, join_transaction(preconditions, _batch("letters", 1)))
        held = [one.oldest_needed(1) for one in log.machine.groups.table.values() if one.settings.hold]
        assert log.machine.groups.held_seq(1) == min(held, default=SEQ_MAX)


def test_retention_does_not_look_at_every_group_that_it_waits_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 200,000 groups that took a second, and the leader did it every second. So it was deposed."""
    log = Log()
    for number in range(200):
        log.give(KIND_GROUP, encode_change("create", f"g{number}", {"filters": ["orders"], "hold": True}, 1))
    log.machine.groups.held_seq(1)  # the first call looks at each new group once
    looks = []
    oldest = Group.oldest_needed
    monkeypatch.setattr(Group, "oldest_needed", lambda group, seq: looks.append(group) or oldest(group, seq))
    assert log.machine.groups.held_seq(1) == 1
    assert len(looks) <= 3


def test_what_was_meant_for_an_older_group_of_that_name_settles_nothing() -> None:
    log = Log()
    old = log.group.number
    log.give(KIND_GROUP, encode_change("remove", "g"))
    assert isinstance(log.give(KIND_GROUP, encode_change("remove", "g")), UnknownGroup)
    log.give(KIND_GROUP, encode_change("create", "g", {"filters": ["orders"]}, 1))
    log.give(KIND_SETTLEMENT, encode_settlements([Settlement("g", old, RangeSet([(1, 5)]))]))
    assert isinstance(log.transact(1, number=old), UnknownGroup)
    assert log.open() == set(range(1, MESSAGES + 1))


def test_a_group_can_be_made_twice_but_not_in_two_ways() -> None:
    log = Log()
    log.settle((1, 4))
    assert isinstance(log.give(KIND_GROUP, encode_change("create", "g", {"filters": ["orders"]}, 1)), Stored)
    assert isinstance(log.give(KIND_GROUP, encode_change("create", "g", {"mode": None}, 1)), Stored)
    refusal = log.give(KIND_GROUP, encode_change("create", "g", {"mode": "exclusive"}, 1))
    assert isinstance(refusal, BadRequest) and "mode = shared, not exclusive" in refusal.message
    assert log.group.floor == 3


@given(st.binary(max_size=60), st.sampled_from([KIND_GROUP, KIND_SETTLEMENT, KIND_TRANSACTION]))
def test_nonsense_is_refused_and_changes_nothing(body: bytes, kind: int) -> None:
    log = Log()
    log.machine.take_checkpoint()
    assert isinstance(log.give(kind, b"\x93" + body), LanyingError)
    assert not any(key.startswith(b"q") for key in log.machine.take_checkpoint().rows)


@pytest.mark.parametrize("done", [RangeSet([(1, MESSAGES + 2)]), RangeSet([(MESSAGES + 5, MESSAGES + 6)])])
def test_messages_that_do_not_exist_are_not_settled(done: RangeSet) -> None:
    log = Log()
    body = encode_settlements([Settlement("g", log.group.number, done)])
    assert isinstance(log.give(KIND_SETTLEMENT, body), BadRequest)


def test_a_rejected_transaction_leaves_no_messages_in_the_history() -> None:
    log = Log()
    log.settle((1, 2))
    preconditions = [Preconditions([("g", log.group.number, seq)]).encode() for seq in (1, 2)]
    entry = encode_entry(5, [(KIND_TRANSACTION, join_transaction(one, _batch("invoices", 2))) for one in preconditions])
    done = log.machine.apply(log.machine.applied + 1, entry)
    assert [type(result) for result in done.results] == [Lost, Stored]
    assert locate_runs(entry, done.record) == done.runs


def test_decisions_about_single_dead_letters_leave_a_readable_row() -> None:
    """After 33,000 of them no node could start any more."""
    group = Group(GroupSettings(("orders",)), 1, RangeSet(), letters=RangeSet([(1, 100_000)]))
    for seq in range(2, 2 * LETTERS_MAX, 2):
        if seq > 2 * LETTERS_MAX - 20:  # all of them take a minute
            check_change(group, "drop", seq, seq + 1)
        group.letters.remove(seq, seq + 1)
    assert Group.of_row(group.row()) == group
    for verb in ("drop", "redrive"):
        with pytest.raises(BadRequest, match="oldest first"):
            check_change(group, verb, 50_000, 50_001)
        check_change(group, verb, 1, 2)
        check_change(group, verb, 0, 90_000)


def test_missed_messages_are_cleared_only_from_level_10_on() -> None:
    machine = StateMachine()
    create, clear = encode_change("create", "g", {"filters": ["orders"]}, 1), encode_change("clear", "g", 3, 1)
    for level, cleared in ((9, 0), (10, 3)):
        for command in ((KIND_LEVEL, encode_level(level, "1.0")), (KIND_GROUP, create), (KIND_GROUP, clear)):
            machine.apply(machine.applied + 1, encode_entry(1, [command]))
        assert machine.groups.table["g"].cleared == cleared


def test_a_group_loses_its_owner_only_from_level_18_on() -> None:
    machine, owner = StateMachine(), "token:web:anna"
    create, disown = encode_change("create", "g", {"filters": ["orders"]}, 1, owner), encode_change("disown", "g")
    for level, held in ((17, {owner: 1}), (18, {})):
        for command in ((KIND_LEVEL, encode_level(level, "1.0")), (KIND_GROUP, create), (KIND_GROUP, disown)):
            machine.apply(machine.applied + 1, encode_entry(1, [command]))
        group = machine.groups.table["g"]
        assert (machine.groups.held, group.owner, group.settings.hold) == (held, next(iter(held), ""), False)


def test_a_transaction_is_stored_at_the_first_level_that_has_them() -> None:
    log = MqttMachine(SINCE[KIND_TRANSACTION])
    log.apply(KIND_BATCH, _batch("orders", 1))
    log.apply(KIND_GROUP, encode_change("create", "g", {"filters": ["orders"]}, 1))
    settles = Preconditions([("g", log.machine.groups.table["g"].revision, 1)]).encode()
    assert log.apply(KIND_TRANSACTION, join_transaction(settles, _batch("invoices", 1))).first_seq == 2
