"""Judges conditional writes by the messages of the committed log alone. It shares no code with the leader's test.

`CommittedLog` checks that such a batch, like any other, is stored at most once.

| rule | meaning |
|---|---|
| conditions hold | those of a stored batch are true of exactly the messages before it, in the era of their read |
| a refusal is final | what is answered with `Conflict` or `UnverifiableCondition` is not stored, earlier or later |
| a refusal is justified | during the call, the seq that it names broke its condition, and those before it held |
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from lanyinglog.errors import Conflict, UnverifiableCondition
from lanyinglog.format.batch import Message
from lanyinglog.format.conditions import Condition
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.tables import table_topic
from lanyinglog.format.topics import matcher
from simulator.checkers.committed_log import CommittedLog, SentBatch, identity_of
from simulator.environment import Environment
from simulator.history import Violation


@dataclass(slots=True, eq=False)
class ConditionalCall:
    """One set of ``conditions`` for ``batch``. With `publish_once`, a batch may have several."""

    batch: SentBatch
    conditions: Sequence[Condition]
    history: int
    """The log in which the call began (`CommittedLog.history`), with its ``entries`` and its ``last_seq`` then."""
    entries: int
    last_seq: int
    read_in: int
    """The log in which the seqs of the conditions were read."""
    is_refused: bool = False
    has_held: bool = False
    """Whether its conditions held where the batch is stored."""


def row_seq(messages: Sequence[Message], table: str, key: str) -> int:
    """The seq of the row that ``messages`` leave, or 0."""
    topic, encoded = table_topic(table), key.encode()
    change = next((one for one in reversed(messages) if one.topic == topic and one.key == encoded), None)
    return change.seq if change is not None and change.payload else 0


def _row_seqs_since(messages: Sequence[Message], last_seq: int, table: str, key: str) -> set[int]:
    """Each seq that the row has had since the log ended at ``last_seq``."""
    topic, encoded = table_topic(table), key.encode()
    changes = [one for one in messages[last_seq:] if one.topic == topic and one.key == encoded]
    return {row_seq(messages[:last_seq], table, key), *(one.seq if one.payload else 0 for one in changes)}


class ConditionChecker:
    """Follows the committed log, and is told of each conditional call and each refusal."""

    def __init__(self, env: Environment, committed_log: CommittedLog) -> None:
        self._env = env
        self._log = committed_log
        self._calls: dict[tuple[str, bytes], list[ConditionalCall]] = {}  # by the first message of their batch
        if env.plan.conditions:
            committed_log.observers.append(self)

    def begins(self, batch: SentBatch, conditions: Sequence[Condition], read_in: int | None = None) -> ConditionalCall:
        """Notes a call before it is sent. Without ``read_in``, its seqs are of the present log."""
        log = self._log
        read_in = log.history if read_in is None else read_in
        call = ConditionalCall(batch, conditions, log.history, len(log.entries), len(log.messages), read_in)
        self._calls.setdefault(batch.tokens[0], []).append(call)
        self._env.record("requires", ("client", batch.client), f"batch {batch.ordinal}", *map(str, conditions))
        return call

    # ------------------------------------------------------------------------------------------------ stored batches
    def applied(self, index: int, command: bytes) -> None:
        """Does nothing: refusals are judged by what clients are told."""

    def stored(self, message: Message) -> None:
        """``message`` is about to follow all others."""
        calls = self._calls.get((message.topic, identity_of(message)))
        if calls is None:
            return
        self._env.count("condition held")
        open_calls = [call for call in calls if not call.is_refused]
        if not open_calls:
            raise self._violation("a refusal is final", calls[-1], f"was refused, and is stored at seq {message.seq}")
        for call in open_calls:
            call.has_held = not self._false_conditions(call)
        if not any(call.has_held for call in open_calls):
            detail = f"is stored at seq {message.seq}, but it is not true that {self._false_conditions(open_calls[-1])}"
            raise self._violation("conditions hold", open_calls[-1], detail)

    def _false_conditions(self, call: ConditionalCall) -> str:
        messages = self._log.messages

        def holds(one: Condition) -> bool:
            if one.era is not None and one.seq > self._shared_with(call):
                return False
            if one.key is not None:
                return row_seq(messages, one.subject, one.key) == one.seq
            return one.seq <= len(messages) and not self._has_match(one, messages[one.seq :])

        return ", or that ".join(str(one) for one in call.conditions if not holds(one))

    def _shared_with(self, call: ConditionalCall) -> int:
        return SEQ_MAX if call.read_in == self._log.history else self._log.shared_with(call.read_in)

    def _has_match(self, condition: Condition, messages: Sequence[Message], *, applied: int = SEQ_MAX) -> bool:
        matches = matcher([condition.subject])
        return any(
            matches(one.topic) and not self._log.is_purged(one.topic, one.seq, applied=applied) for one in messages
        )

    # ------------------------------------------------------------------------------------------------------ refusals
    def refused(self, call: ConditionalCall, error: Conflict | UnverifiableCondition) -> None:
        """Checks the ``error`` that ``call`` was answered with."""
        self._env.count(error.code.replace("_", " "))
        call.is_refused, batch = True, call.batch
        is_same_log = call.history == self._log.history
        if batch.first_seq:
            # Only an earlier call of `publish_once`, whose outcome was unknown, may have stored it meanwhile.
            is_by_another = any(one.has_held and not one.is_refused for one in self._calls[batch.tokens[0]])
            if not is_by_another or error.seq == batch.first_seq or (is_same_log and batch.first_seq <= call.last_seq):
                detail = f"is stored at seq {batch.first_seq}, and is answered with {error!r}"
                raise self._violation("a refusal is final", call, detail)
        if not (self._is_justified(call, error) if is_same_log else self._may_be_justified(call, error)):
            detail = f"began at seq {call.last_seq}, and is answered with {error!r}"
            raise self._violation("a refusal is justified", call, detail)

    def _is_justified(self, call: ConditionalCall, error: Conflict | UnverifiableCondition) -> bool:
        condition = call.conditions[error.position]
        if isinstance(error, UnverifiableCondition):
            return self._is_unverifiable(call, condition, error.seq)
        if self._is_of_other_era(call, condition, error.seq):
            return True
        has_first_failure = all(self._has_held_during(call, one) for one in call.conditions[: error.position])
        return has_first_failure and self._breaks(condition, error.seq, self._log.messages, call.last_seq, call.entries)

    def _may_be_justified(self, call: ConditionalCall, error: Conflict | UnverifiableCondition) -> bool:
        """Judges a call that has outlasted a restore, so that any of the logs since may have refused it."""
        condition = call.conditions[error.position]
        if isinstance(error, UnverifiableCondition):
            return condition.key is None
        logs = [*self._log.abandoned_logs[call.history :], self._log.messages]
        is_broken = any(self._breaks(condition, error.seq, log, 0, 0) for log in logs)
        return is_broken or self._is_of_other_era(call, condition, error.seq)

    def _is_of_other_era(self, call: ConditionalCall, condition: Condition, kept_seq: int) -> bool:
        """Whether a restore that has kept ``kept_seq`` may have replaced the message that ``condition`` names."""
        if kept_seq >= condition.seq or not self._log.history:
            return False
        if condition.era is None:  # the product's client adds one, and may have seen this seq before the restore
            return True
        # A log that does not know the era can't say what it has kept of it.
        is_unknown = kept_seq == 0 and call.read_in != self._log.history
        return is_unknown or condition.seq > self._shared_with(call)

    def _breaks(self, condition: Condition, seq: int, log: Sequence[Message], last_seq: int, entries: int) -> bool:
        """Whether ``seq`` has broken ``condition`` at some time since ``log`` had ``last_seq`` and ``entries``."""
        if condition.key is not None:
            return seq != condition.seq and seq in _row_seqs_since(log, last_seq, condition.subject, condition.key)
        return seq > condition.seq and self._has_match(condition, log[seq - 1 : seq], applied=entries)

    def _has_held_during(self, call: ConditionalCall, condition: Condition) -> bool:
        messages = self._log.messages
        if condition.key is not None:
            return condition.seq in _row_seqs_since(messages, call.last_seq, condition.subject, condition.key)
        return not self._has_match(condition, messages[condition.seq : call.last_seq])

    def _is_unverifiable(self, call: ConditionalCall, condition: Condition, seq: int) -> bool:
        if condition.key is not None:
            return False
        is_trimmed = condition.seq + 1 < seq <= self._log.oldest_required_seq
        is_beyond_the_end = call.last_seq <= seq < condition.seq
        may_be_of_another_log = self._env.plan.logs and condition.subject[0] in "t*"
        return is_trimmed or is_beyond_the_end or (seq == 0 and may_be_of_another_log)

    def _violation(self, rule: str, call: ConditionalCall, what: str) -> Violation:
        batch = call.batch
        return Violation(rule, f"batch {batch.ordinal} of {batch.client} {what}", ("client", batch.client))
