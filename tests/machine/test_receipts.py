"""The log tells whether one particular transaction was committed, or says that it can't."""

from __future__ import annotations

import pytest
from support.encoded_runs import OutgoingMessage, encode_run
from support.machine.group_log import Log

from lanyinglog.errors import BadBatch, BadRequest, Lost
from lanyinglog.format import codec
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.conditions import Attempt
from lanyinglog.format.levels import RECEIPTS_SINCE
from lanyinglog.machine import receipts
from lanyinglog.machine.commands import KIND_ABORT, KIND_LEVEL, KIND_TRANSACTION, join_transaction
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.receipts import Receipts, encode_abort
from lanyinglog.machine.transaction import Preconditions

A, B, C = (Attempt(letter * 16, 1) for letter in (b"a", b"b", b"c"))


def transact(log, attempt, seq):
    batch = encode_batch(*attempt, [encode_run("invoices", [OutgoingMessage(b"x")])])
    return log.give(KIND_TRANSACTION, join_transaction(Preconditions([("g", log.group.number, seq)]).encode(), batch))


def resolve(log, attempt, seq):
    """Aborts ``attempt``. Returns its first seq if it is committed, and otherwise the outcome in a word."""
    log.give(KIND_ABORT, encode_abort(attempt, seq))
    stored = log.machine.receipts.stored(attempt)
    if stored is not None:
        return stored.first_seq
    return "aborted" if log.machine.receipts.is_aborted(attempt) else "unknown"


def test_only_the_transaction_that_has_settled_a_job_is_committed():
    log = Log()
    stored = transact(log, A, 1)
    assert isinstance(transact(log, B, 1), Lost)
    assert [resolve(log, attempt, 1) for attempt in (A, B, A._replace(number=2))] == [
        stored.first_seq,
        "aborted",
        "aborted",
    ]


def test_an_aborted_transaction_that_arrives_late_stores_nothing():
    log = Log()
    last_seq = log.machine.last_seq
    assert resolve(log, A, 1) == "aborted"
    assert isinstance(transact(log, A, 1), Lost)
    assert (log.machine.last_seq, log.group.is_open(1)) == (last_seq, True)


def test_the_outcome_is_unknown_once_the_receipt_is_gone(monkeypatch):
    monkeypatch.setattr(receipts, "RECEIPTS_MAX", 2)
    log = Log()
    for seq, attempt in enumerate((A, B, C, C._replace(number=2)), 1):
        transact(log, attempt, seq)
    assert (resolve(log, A, 1), resolve(log, C, 3)) == ("unknown", "unknown")


def test_a_transaction_from_before_the_upgrade_is_unknown_and_not_aborted():
    log = Log(level=RECEIPTS_SINCE - 1)
    transact(log, A, 1)
    assert not log.machine.receipts.changed
    assert isinstance(log.give(KIND_ABORT, encode_abort(A, 1)), BadBatch)
    log.give(KIND_LEVEL, encode_level(RECEIPTS_SINCE, "1.0"))
    assert resolve(log, A, 1) == "unknown"


def test_a_restarted_node_drops_the_same_receipts(monkeypatch):
    monkeypatch.setattr(receipts, "RECEIPTS_MAX", 2)
    log, restarted = Log(), Receipts()
    transact(log, C, 1)
    transact(log, B, 2)
    stored = transact(log, A, 3)
    restarted.load({key: row for key, row in log.machine.receipts.take_changes().items() if row is not None})
    assert restarted.complete_after == log.machine.receipts.complete_after > 0
    for table in (log.machine.receipts, restarted):
        table.note_commit(C._replace(number=2), stored, RECEIPTS_SINCE)
    assert restarted.take_changes() == log.machine.receipts.take_changes()
    assert (restarted.stored(A).first_seq, restarted.stored(B)) == (stored.first_seq, None)


@pytest.mark.parametrize("fields", [7, [b"a", 1, 1], [bytes(16), 1, 1], [A.id, "1", 1], [A.id, 1]], ids=repr)
def test_a_malformed_abort_is_refused(fields):
    assert isinstance(Log().give(KIND_ABORT, codec.pack(fields)), BadRequest)
