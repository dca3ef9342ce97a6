"""The audit trail as a part of the state."""

import cProfile
import random
from collections import Counter

import pytest
from support.log.table_log import TableLog

from lanyinglog.errors import BadRequest
from lanyinglog.format import codec
from lanyinglog.format.tables import put
from lanyinglog.machine import audit
from lanyinglog.machine.audit import AuditedChange, AuditTrail, encode_outcome
from lanyinglog.machine.commands import KIND_AUDIT, KIND_LEVEL, encode_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.state_machine import StateMachine


def change(operation="topic_purge", by="ann", personal="{}"):
    return AuditedChange(operation, by, "10.0.0.1:1", "", "{}", personal).encode()


def apply(machine, body, kind=KIND_AUDIT):
    return machine.apply(machine.applied + 1, encode_entry(1_000, [(kind, body)])).results[0]


def at_level(level):
    machine = StateMachine()
    apply(machine, encode_level(level, "test"), KIND_LEVEL)
    return machine


@pytest.mark.parametrize(
    ("level", "body"),
    [(13, change()), (14, b"\xc1"), (14, codec.pack(7)), (14, codec.pack([1] * 6)), (14, encode_outcome(1, "done"))],
)
def test_a_malformed_or_early_record_is_refused(level, body):
    machine = at_level(level)
    assert isinstance(apply(machine, body), BadRequest)
    assert not machine.parts[AuditTrail].records


def test_a_loop_displaces_only_its_own_records_also_on_a_node_that_restarts(monkeypatch):
    monkeypatch.setattr(audit, "RECORDS_MAX", 5)
    steady, restarted, rows = at_level(14), at_level(14), {}
    for body in (change(), encode_outcome(1, "done"), change("table_drop"), *[change("table_drop", "loop")] * 9):
        assert apply(steady, body) == apply(restarted, body)
        rows |= restarted.take_checkpoint().rows
        restarted = StateMachine()
        restarted.load(steady.applied, [(key, row) for key, row in rows.items() if row is not None])
    assert restarted.parts[AuditTrail].records == steady.parts[AuditTrail].records
    assert (list(steady.parts[AuditTrail].records), steady.last_seq) == ([1, 2, 9, 10, 11], 0)


@pytest.mark.parametrize("callers", [2, 6, 100])
def test_the_oldest_record_of_the_most_frequent_operation_and_callers_is_evicted(monkeypatch, callers: int) -> None:
    """Nodes of all versions must evict the same one."""
    monkeypatch.setattr(audit, "RECORDS_MAX", 20)
    machine, rng = at_level(14), random.Random(callers)
    model: dict[int, tuple[str, str]] = {}
    for number in range(1, 500):
        if len(model) == 20:
            operations, pairs = Counter(one for one, _ in model.values()), Counter(model.values())
            del model[max(model, key=lambda n: (operations[model[n][0]], model[n][0], pairs[model[n]], -n))]
        model[number] = rng.choice("abc"), str(rng.randrange(callers))
        apply(machine, change(*model[number]))
        assert list(machine.parts[AuditTrail]) == list(model)


def test_an_eviction_takes_no_more_calls_with_more_callers(monkeypatch) -> None:
    def calls(callers: int) -> int:
        monkeypatch.setattr(audit, "RECORDS_MAX", callers)
        machine = at_level(14)
        for caller in range(callers):
            apply(machine, change(by=str(caller)))
        with cProfile.Profile() as profile:
            apply(machine, change())
        return sum(one.callcount for one in profile.getstats())

    assert calls(500) < calls(5) + 100


def test_retention_keeps_a_record_and_erases_the_name_in_it():
    log = TableLog()
    log.core.command(KIND_AUDIT, change(personal='{"user": "lihua"}'), log.now)
    log.core.configure({"messages": 3}, log.now)
    for number in range(7):
        log.change(put("t", "k", b"%d" % number))
        log.checkpoint()
    log.now += 2
    for _ in range(2):
        log.change(put("t", "k", b"more"))
        log.checkpoint()
    for of_base in (False, True):
        stored = b"".join(row for _, row in log.store.each_row(of_base=of_base))
        assert b"topic_purge" in stored and b"lihua" not in stored
