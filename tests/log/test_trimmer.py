"""A step of trimming is bounded in entries and in changes, because the node does nothing else meanwhile."""

from __future__ import annotations

import pytest
from support.encoded_runs import encode_columns
from support.log.table_log import TableLog

from lanyinglog.format.batch import encode_batch
from lanyinglog.format.tables import put
from lanyinglog.log import applier, trimmer
from lanyinglog.machine.commands import KIND_CANCEL, KIND_DELAY
from lanyinglog.machine.compaction import RetentionState
from lanyinglog.machine.delayed import KEY, encode_delay
from lanyinglog.wire.fields import SEQ_MAX


def trimming(rows_each: int) -> TableLog:
    """Thirty entries, each with a producer and ``rows_each`` rows of its own. Most of them may be trimmed."""
    log = TableLog()
    for number in range(30):
        log.change(*(put("t", f"{number}.{place}", b"1") for place in range(rows_each)))
    log.checkpoint()
    log.core.applier.trimmer.checkpointed(log.store.applied(), RetentionState(25, SEQ_MAX))
    return log


@pytest.mark.parametrize(
    ("entries_added", "removed"), [(0, 2), (1, 2), (2.5, 5)], ids=["idle", "a little comes", "more comes than goes"]
)
def test_a_step_ends_when_it_has_changed_many_rows(
    entries_added: float, removed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trimmer, "STEP_ROWS_MAX", 5)
    log = trimming(2)
    first = log.store.index_of_seq(1) or 0
    log.core.applier.trimmer.step(first, bytes_added=0)  # the entries without messages
    size = len(log.store.entry(first).command)
    trim = log.core.applier.trimmer.step(25, bytes_added=int(entries_added * size))
    assert trim is not None
    assert trim.first - first == removed


def test_a_step_ends_after_so_many_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trimmer, "STEP_ENTRIES_MAX", 7)
    log = trimming(1)
    first = log.core.applier.trimmer.base.applied + 1
    trim = log.core.applier.trimmer.step(25, bytes_added=0)
    assert trim is not None
    assert trim.first - first == 7


@pytest.mark.parametrize("limit", ["CHECKPOINT_ROWS", "CHECKPOINT_TABLE_ROWS"])
def test_a_checkpoint_is_due_when_many_rows_have_changed(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applier, limit, 100)
    log = trimming(1)
    for rows, is_checkpointed in ((10, False), (100, True)):
        log.change(*(put("u", str(number), b"1") for number in range(rows)))
        kept = log.core.applier
        assert (kept.wants_checkpoint(0) or not kept.machine.entries_since_checkpoint) == is_checkpointed


def test_age_removes_a_cancelled_delayed_message_from_an_idle_log_which_then_rests() -> None:
    log = TableLog()
    due, batch = log.wall_ns + 3_600 * 10**9, encode_batch(bytes(16), 1, [encode_columns("t", [b"lihua"])])
    log.core.configure({"age_s": 1}, log.now)
    for kind, body in ((KIND_DELAY, encode_delay(due, 1, batch)), (KIND_CANCEL, KEY.pack(due, 1))):
        log.core.command(kind, body, log.now)
        log.turn()

    def stored_after(seconds: int) -> bytes:
        for _ in range(seconds):
            log.wall_ns += 10**9
            log.turn(1)
        first, last = log.store.bounds()
        commands = [one.command for one in log.store.entries(first, last, bytes_max=1 << 20)]
        return b"".join([*commands, *(row for _, row in log.store.rows() + log.store.base_rows(first))])

    assert b"lihua" in stored_after(0)
    assert b"lihua" not in (at_rest := stored_after(30))
    assert stored_after(30) == at_rest
