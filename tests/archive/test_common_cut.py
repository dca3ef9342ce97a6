"""Copies of several logs are made to end at one moment. The logs are real stores, and the test sets their clocks."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from support.archive.growth import NEW, OLD
from trio.testing import MockClock

from lanyinglog.archive.common_cut import CopyToCut, CutOutcome, cut_together
from lanyinglog.archive.layout import NS
from lanyinglog.archive.replaying import Rebuilt, opened
from lanyinglog.archive.uneven_ends import CommonEnd, common_end
from lanyinglog.errors import Forbidden, Unavailable
from lanyinglog.format.batch import IDEMPOTENCY_KEY_BYTES, encode_batch, encode_in_parts
from lanyinglog.format.routes import NO_ROUTES
from lanyinglog.machine.commands import KIND_BATCH, KIND_DELAY, KIND_DELAY_FOR, KIND_KEYED_DELAY, encode_entry
from lanyinglog.machine.delayed import encode_delay, encode_delay_for, encode_keyed
from lanyinglog.store import backup

NO_OP = b"\x01"


@pytest.fixture
def logs(new_log):
    """Each has entry 1, of the time 1."""
    return {"main": new_log(OLD), "orders": new_log(NEW)}


@pytest.fixture
def copy(logs, tmp_path: Path):
    def copy(name: str) -> CopyToCut:
        (directory := tmp_path / name).mkdir()
        with backup.files_in(directory) as write:
            for part in logs[name].store.hot_copy():
                write(*part)
        return CopyToCut(name, directory, "c", logs[name].eras[-1], logs[name].commit, NO_ROUTES)

    return copy


def cut(logs, at: int, *copies: CopyToCut) -> dict[str, CutOutcome]:
    logs["main"].archive.now = at
    return trio.run(cut_together, copies, logs.get, clock=MockClock(autojump_threshold=0))


def assert_ends_at(outcome: CutOutcome, log, index: int) -> None:
    assert (outcome.copy.commit, outcome.is_outdated) == (index, False)
    with opened(outcome.copy.directory) as store:
        assert [store.entry(at) for at in range(1, index + 1)] == [log.store.entry(at) for at in range(1, index + 1)]


def rebuilt_to(copy, **ends: int) -> list[Rebuilt]:
    return [
        Rebuilt(SimpleNamespace(log=name), copy(name).commit, end * NS, False, NO_ROUTES) for name, end in ends.items()
    ]


def test_an_early_copy_gets_what_was_written_while_the_others_were_taken(logs, copy):
    early = copy("main")
    logs["main"].publish(2)
    logs["orders"].publish(3)
    outcomes = cut(logs, 4, early, copy("orders"))
    for name, log in logs.items():
        assert_ends_at(outcomes[name], log, 2)
        assert outcomes[name].problem is None


def test_no_log_goes_beyond_the_earliest_answer_of_a_leader(logs, copy):
    copies = copy("main"), copy("orders")
    logs["orders"].publish(4)
    logs["orders"].publish(5)
    logs["orders"].clock_error_s = 1  # its answer comes later
    outcome = cut(logs, 4, *copies)["orders"]
    assert_ends_at(outcome, logs["orders"], 2)
    assert outcome.problem is None


@pytest.mark.parametrize("was_led", [True, False])
def test_an_uncommitted_tail_is_replaced_by_what_was_committed(logs, copy, was_led):
    logs["main"].purge(2, commits=False)
    early = copy("main")
    logs["main"].publish(3)
    assert_ends_at(cut(logs, 4, early if was_led else replace(early, commit=None))["main"], logs["main"], 2)


def test_a_log_whose_timestamps_are_ahead_loses_nothing_and_is_named(logs, copy):
    copies = copy("main"), copy("orders")
    logs["orders"].publish(3_604)
    outcome = cut(logs, 4, *copies)["orders"]
    assert_ends_at(outcome, logs["orders"], 2)
    assert "3,600 s ahead" in outcome.problem


@pytest.mark.parametrize(
    ("change", "why"),
    [({"first": 3}, "retention"), ({"has_leader": False}, "no leader"), ({"eras": ["0000000c"]}, "taken over")],
)
def test_a_copy_that_the_log_does_not_continue_is_outdated_and_the_others_are_cut(logs, copy, change, why):
    copies = copy("main"), copy("orders")
    for log in logs.values():
        log.publish(2)
        log.publish(3)
    vars(logs["orders"]).update(change)
    outcomes = cut(logs, 4, *copies)
    assert outcomes["orders"].is_outdated and why in outcomes["orders"].problem
    assert_ends_at(outcomes["main"], logs["main"], 3)


def test_a_log_that_still_has_no_leader_keeps_its_copy(logs, copy):
    leaderless = replace(copy("orders"), commit=None)
    logs["orders"].has_leader = False
    assert cut(logs, 4, copy("main"), leaderless)["orders"] == CutOutcome(leaderless, "no leader")


def test_a_copy_is_kept_if_the_cut_is_forbidden(logs, copy):
    async def refuse():
        raise Forbidden("it may only watch")

    kept, logs["main"].confirm = copy("main"), refuse
    assert cut(logs, 4, kept)["main"] == CutOutcome(kept, "that needs the permission admin: it may only watch")


def test_an_election_is_waited_for(logs, copy):
    early, log = copy("main"), logs["main"]
    log.publish(2)

    confirm, failures = log.confirm, [Unavailable("the leader hangs")]

    async def fail_once():
        if failures:
            raise failures.pop()
        return await confirm()

    log.confirm = fail_once
    assert_ends_at(cut(logs, 4, early)["main"], log, 2)


@pytest.mark.parametrize(
    ("shorter_end", "later"), [(9, {"orders": 5}), (10, {"orders": 2}), (20, {"orders": 0}), (30, {})]
)
def test_the_messages_beyond_the_end_of_the_shortest_log_are_counted(logs, copy, tmp_path, shorter_end, later):
    logs["orders"].publish(10, count=3)
    logs["orders"].publish(20, count=2)
    logs["orders"].purge(30)
    logs["orders"].append(NO_OP)
    rebuilt = rebuilt_to(copy, main=shorter_end, orders=40)
    assert common_end(rebuilt, tmp_path) == CommonEnd(shorter_end * NS, "main", later)


def test_delayed_messages_are_counted_too(logs, copy, tmp_path):
    batch, key = encode_batch(bytes(16), 1, [encode_in_parts("orders", [b"a", b"b"])]), bytes(IDEMPOTENCY_KEY_BYTES)
    until, during = encode_delay(99 * NS, 1, batch), encode_delay_for(NS, 99 * NS, 2, batch)
    commands = [
        (KIND_DELAY, until),
        (KIND_DELAY_FOR, during),
        (KIND_KEYED_DELAY, encode_keyed(key, until, has_duration=False)),
        (KIND_KEYED_DELAY, encode_keyed(key, during, has_duration=True)),
    ]
    logs["orders"].append(encode_entry(10 * NS, commands))
    assert common_end(rebuilt_to(copy, main=9, orders=40), tmp_path).later_messages == {"orders": 8}


def test_the_report_of_an_archiver_is_no_message(logs, copy, tmp_path):
    batch = encode_batch(bytes(16), 1, [encode_in_parts("$table.lanyinglog.archive", [b"{}"])])
    logs["orders"].append(encode_entry(10 * NS, [(KIND_BATCH, batch)]))
    assert common_end(rebuilt_to(copy, main=9, orders=40), tmp_path).later_messages == {"orders": 0}
