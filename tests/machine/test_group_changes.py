"""Changing and moving a group: what was decided in an earlier revision settles nothing."""

from __future__ import annotations

import pytest
from support.machine.group_log import MESSAGES, Log

from lanyinglog.errors import BadRequest, Busy, Lost
from lanyinglog.format import codec
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import KIND_GROUP, KIND_LEVEL, KIND_SETTLEMENT, encode_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.groups import FORMER_MAX, Settlement, encode_change, encode_settlements
from lanyinglog.machine.state_machine import StateMachine


def change(log: Log, verb: str, *values):
    return log.give(KIND_GROUP, encode_change(verb, "g", *values))


def settle(log: Log, revision: int, start: int, stop: int, failures=()) -> None:
    log.give(
        KIND_SETTLEMENT, encode_settlements([Settlement("g", revision, RangeSet([(start, stop)]), 0, 0, failures)])
    )


def open_seqs(log: Log) -> list[int]:
    return [seq for seq in range(1, MESSAGES + 1) if log.group.is_open(seq)]


def restarted(log: Log) -> StateMachine:
    rows, machine = log.machine.take_checkpoint().rows, StateMachine()
    machine.load(log.machine.applied, sorted((key, row) for key, row in rows.items() if row is not None))
    return machine


def test_nothing_from_before_a_seek_settles_what_it_made_due() -> None:
    log = Log()
    before = log.group.revision
    settle(log, before, 1, 12, [(3, 1, 0)])
    change(log, "seek", 10, 7)
    settle(log, before, 10, 13)
    assert open_seqs(log) == [10, 11, 12]
    assert isinstance(log.machine.groups.verdict([("g", before, 10)]), Lost)
    assert log.machine.groups.verdict([("g", log.group.revision, 10)]) is None
    assert restarted(log).groups.table["g"] == log.group


def test_a_retried_seek_does_not_undo_the_work_since() -> None:
    log = Log()
    change(log, "seek", 1, 7)
    settle(log, log.group.revision, 1, 12)
    change(log, "seek", 1, 7)
    assert open_seqs(log) == [12]


def test_a_seek_backwards_makes_retention_wait() -> None:
    log = Log()
    change(log, "remove")
    log.give(KIND_GROUP, encode_change("create", "held", {"filters": ["orders"], "hold": True}, 9))
    log.give(KIND_GROUP, encode_change("create", "other", {"filters": ["orders"], "hold": True}, 5))
    assert log.machine.groups.held_seq(1) == 5
    log.give(KIND_GROUP, encode_change("seek", "held", 2, 7))
    assert log.machine.groups.held_seq(1) == 2


def test_new_filters_keep_progress_and_void_what_the_old_ones_skipped_too_late() -> None:
    log = Log()
    before = log.group.revision
    settle(log, before, 1, 11, [(3, 1, 0)])
    change(log, "set", {"filters": ["orders", "refunds"], "backoff_ms": [5, 10]})
    settle(log, before, 11, 13)
    assert open_seqs(log) == [3, 11, 12]
    assert isinstance(log.machine.groups.verdict([("g", before, 11)]), Busy), "the worker still holds it, and retries"
    assert restarted(log).groups.table["g"] == log.group


def test_a_change_that_concerns_no_worker_begins_no_revision() -> None:
    log = Log()
    group = log.group
    change(log, "set", {"max_deliver": 3, "filters": ["orders"]})
    assert log.group is group and (group.revision, group.settings.max_deliver) == (group.number, 3)
    assert restarted(log).groups.table["g"] == group


def test_workers_may_name_the_first_and_the_latest_values_but_no_others() -> None:
    log = Log()
    for value in range(100, 100 + 2 * FORMER_MAX):
        change(log, "set", {"max_deliver": value})
    assert len(log.group.former) == FORMER_MAX
    for value in (10, 100, 98 + 2 * FORMER_MAX):
        log.group.check_options("g", {"max_deliver": value})
    with pytest.raises(BadRequest, match="group set"):
        log.group.check_options("g", {"max_deliver": 7})


def test_a_workers_refusal_names_one_command_for_all_options_or_says_that_there_is_none() -> None:
    options = {"filters": ["a.>"], "ack_timeout_s": 5, "max_deliver": 0, "backoff_ms": [500, 60_000]}
    command = "lanyinglog group set --filter 'a.>' --ack-timeout 5 --max-deliver 0 --backoff 0.5s,60s g"
    with pytest.raises(BadRequest, match=command):
        Log().group.check_options("g", options)
    with pytest.raises(BadRequest, match="its mode can't change"):
        Log().group.check_options("g", options | {"mode": "exclusive"})


@pytest.mark.parametrize(
    "command",
    [("set", {"mode": "exclusive"}), ("set", {"filters": []}), ("set", 7), ("seek", "x", 1), ("seek", 1, 0), ("seek",)],
    ids=str,
)
def test_an_invalid_change_changes_nothing(command) -> None:
    log = Log()
    row = log.group.row()
    assert isinstance(change(log, *command), BadRequest)
    assert log.group.row() == row


def test_below_its_feature_level_a_group_is_what_earlier_versions_know() -> None:
    machine = StateMachine()
    commands = [
        (KIND_LEVEL, encode_level(8, "0.1")),
        (KIND_GROUP, encode_change("create", "g", {"filters": ["a"]}, 1)),
        (KIND_GROUP, encode_change("create", "h", {"filters": ["a"], "backoff_ms": [1]}, 1)),
        (KIND_GROUP, encode_change("set", "g", {"max_deliver": 1})),
        (KIND_GROUP, encode_change("seek", "g", 1, 7)),
    ]
    assert list(map(type, machine.apply(1, encode_entry(1, commands)).results)) == [Stored] * 2 + [BadRequest] * 3
    row = codec.unpack(machine.groups.table["g"].row())
    assert (len(row), len(row[0])) == (6, 5)
