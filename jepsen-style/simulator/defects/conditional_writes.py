"""Planted defects in conditional writes. Each removes one rule of docs/internals/conditions.md."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any

from lanyinglog.client.consumer.transaction_queue import TransactionQueue
from lanyinglog.client.consumer.worker_connection import WorkerConnection
from lanyinglog.client.producer import joint, sequencer
from lanyinglog.errors import Conflict, LanyingError, UnverifiableCondition
from lanyinglog.format.conditions import Condition, Refusal
from lanyinglog.log.conditions import check, gate, pending_writes
from lanyinglog.log.conditions.check import ConditionCheck
from lanyinglog.log.conditions.sums import RoundSums
from lanyinglog.log.core import LogCore
from lanyinglog.machine.commands import KIND_BATCH, KIND_TRANSACTION, MQTT_KINDS
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.refusals import RefusedBatch
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.machine.tables import TableChanges
from simulator.defects import Change, before, defect


# ------------------------------------------------------------------------------------------------------ earlier writes
@defect(
    "a new leader tests conditions before it has applied its predecessor's last entries", caught_by=["conditions hold"]
)
def conditions_decided_too_early() -> Sequence[Change]:
    return [(LogCore, "may_decide", property(lambda self: self._led_term > 0))]


def _overlooking(is_overlooked: Callable[[int, bytes], bool]) -> Sequence[Change]:
    writes_of = pending_writes._writes_of

    def some_writes_of(kind: int, body: bytes) -> list[Hashable]:
        return [] if is_overlooked(kind, body) else writes_of(kind, body)

    return [(pending_writes, "_writes_of", some_writes_of)]


@defect("queued and in-flight batches do not count as earlier writes", caught_by=["conditions hold"])
def conditions_overlook_batches() -> Sequence[Change]:
    return _overlooking(lambda kind, body: kind == KIND_BATCH)


@defect(
    "pending transactions, dead letters and delayed batches that are due do not count as earlier writes",
    caught_by=["conditions hold"],
)
def conditions_overlook_transactions() -> Sequence[Change]:
    return _overlooking(lambda kind, body: kind == KIND_TRANSACTION)


@defect("pending MQTT publishes and wills do not count as earlier writes", caught_by=["conditions hold"])
def mqtt_overlooked_by_conditions() -> Sequence[Change]:
    return _overlooking(lambda kind, body: kind in MQTT_KINDS)


# --------------------------------------------------------------------------------------------------------------- reads
@defect("a row counts as it was read, although it has changed since", caught_by=["conditions hold"])
def conditions_keep_old_rows() -> Sequence[Change]:
    def forget_changes(self: ConditionCheck, *_: Any) -> None:
        self._changes = TableChanges()

    return [before(ConditionCheck, "add_rows", forget_changes)]


@defect("messages that were stored while a condition waited are not tested", caught_by=["conditions hold"])
def conditions_miss_new_messages() -> Sequence[Change]:
    return [(ConditionCheck, "_test_new_messages", lambda self, page: None)]


@defect("a condition holds if retention has removed messages after its seq", caught_by=["conditions hold"])
def conditions_pass_when_trimmed() -> Sequence[Change]:
    test_topic = ConditionCheck._test_topic

    def from_the_first(self: ConditionCheck, position: int, condition: Condition) -> Any:
        seq = max(condition.seq, self._applier.trimmer.first_seq - 1)
        return test_topic(self, position, condition._replace(seq=seq))

    return [(ConditionCheck, "_test_topic", from_the_first)]


@defect("a seq from before a restore counts as one of the restored log", caught_by=["conditions hold"])
def conditions_ignore_eras() -> Sequence[Change]:
    return [(check, "shared_through", lambda one, other: 1 << 62)]


# ------------------------------------------------------------------------------------------------- retries and refusals
@defect("a retry of a stored batch conflicts with its own first copy", caught_by=["a refusal is final"])
def conditions_before_deduplication() -> Sequence[Change]:
    apply_refusal = StateMachine._apply_refusal

    def always_refuse(self: StateMachine, body: bytes, timestamp: int) -> Any:
        result = apply_refusal(self, body, timestamp)
        return result if isinstance(result, LanyingError) else RefusedBatch.decode(body).refusal.error()

    return [(StateMachine, "_apply_refusal", always_refuse)]


@defect(
    "a refusal uses up the batch's number, but a later copy with that number gets a new verdict",
    caught_by=["a refusal is final"],
)
def conditions_judge_copies_anew() -> Sequence[Change]:
    apply_batch = StateMachine._apply_batch

    def store_refused(self: StateMachine, index: int, batch: Any, timestamp: int, runs: Any, *more: Any) -> Any:
        result = apply_batch(self, index, batch, timestamp, runs, *more)
        return self.store(index, batch[2], timestamp, runs) if _is_refusal(result) else result

    return [(StateMachine, "_apply_batch", store_refused)]


@defect("the leader answers with a refusal at once, and does not log it", caught_by=["a refusal is final"])
def conditions_refuse_without_log() -> Sequence[Change]:
    def refuse_at_once(one: Any, refusal: Refusal) -> Any:
        raise refusal.error()

    return [(gate, "_refused", refuse_at_once)]


@defect(
    "the refusal of a transaction or of publish_once does not fence the other copies of that attempt",
    caught_by=["a refusal is final"],
)
def conditions_fence_no_attempt() -> Sequence[Change]:
    return [(Producers, "refusal_of", lambda self, attempt, sender: None)]


@defect(
    "after a conflict the client takes a new producer id, and resends the batches that followed",
    caught_by=["P7 true outcomes"],
)
def conditions_end_the_producer() -> Sequence[Change]:
    return [(sequencer, "Conflict", UnverifiableCondition)]


def _is_refusal(result: object) -> bool:
    return isinstance(result, Conflict | UnverifiableCondition)


# ---------------------------------------------------------------------------------------------------------- increments
@defect("a sum builds on the retry of a stored increment, which is thus added twice", caught_by=["sums are exact"])
def stock_adds_twice() -> Sequence[Change]:
    return [(Producers, "surely_accepts", lambda self, id, sender, number, idempotency_key=None, alias=None: True)]


@defect("a sum does not wait for the pending writes to its row", caught_by=["sums are exact"])
def stock_overlooks_pending() -> Sequence[Change]:
    return [(RoundSums, "verdict", RoundSums._add)]


@defect("a worker's reads do not wait for the commits of its jobs", caught_by=["a read includes what was given"])
def stock_read_misses_job() -> Sequence[Change]:
    return [(WorkerConnection, "_note_given", lambda self, lineage, seq: None)]


# ------------------------------------------------------------------------------------------------------- joint batches
@defect("a call is joined with an earlier one that writes the row which it tests", caught_by=["conditions hold"])
def stock_joins_dependent_calls() -> Sequence[Change]:
    depends_on = joint._depends_on
    return [(joint, "_depends_on", lambda rows, *writes: depends_on(rows._replace(tested=set()), *writes))]


@defect("batches are sent behind a joint one, and overtake its parts after a refusal", caught_by=["P5 FIFO"])
def stock_overtakes_joint_batch() -> Sequence[Change]:
    return [(sequencer.Sequencer, "_has_free_slot", property(lambda self: len(self._window) < self.window_max))]


@defect("the conflict of a joint transaction fails all its parts", caught_by=["a refusal is justified"])
def stock_shares_a_conflict() -> Sequence[Change]:
    failed = TransactionQueue.failed

    def fail_all(self: TransactionQueue, request: int, error: LanyingError) -> bool:
        if isinstance(error, Conflict) and error.position == 0:
            for txn in self._sent.get(request, ()):
                txn.end(error)
        return failed(self, request, error)

    return [(TransactionQueue, "failed", fail_all)]
