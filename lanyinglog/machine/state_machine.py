"""The state of a log as a pure function of its entries: seqs, timestamps, and the `parts`.

`StateMachine.apply` is **total** (audit 12). An invalid command yields an error as its result, the same on every node,
and never an exception. It reads no clock and no random numbers: time enters only inside an entry. The one thing that
stops it is a feature level that this version does not support (`feature_level`).

A published batch passes from `apply` through `_apply_messages` to `_apply_batch`, which asks `producers` whether it is
a retry. If it is new, `store` gives its messages their seqs.

Invariants

1. ``last_seq`` rises by the number of messages accepted. A rejected or duplicate batch takes no seq (P2, P4).
2. The timestamp of a message is above that of the message before it, whatever the leader's clock did (P2).
3. A batch is atomic, and its messages have consecutive seqs and timestamps (P3).
4. ``first_index`` and ``first_seq`` mark the start of the log. They never decrease, and a trim never moves them past
   its own entry.
5. `take_checkpoint` returns all changes since the last one. A new machine that loads the rows and applies the later
   entries has the same state.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from lanyinglog.errors import BadBatch, BadRequest, LanyingError, Lost, TooManyTopics, UnsupportedVersion
from lanyinglog.format import codec
from lanyinglog.format.batch import SkimmedBatch, SkimmedRun, owner_of, sender_of
from lanyinglog.format.conditions import Attempt
from lanyinglog.format.deletions import MessageRef, targets_of_runs
from lanyinglog.format.levels import (
    ALIASES_SINCE,
    AUDIT_SINCE,
    COMPRESSED_CHANGES_SINCE,
    DELETIONS_SINCE,
    OWNERS_SINCE,
    TABLES_SINCE,
    TOPICS_GO_SINCE,
    UNLIMITED_TOPICS_SINCE,
)
from lanyinglog.format.results import Stored
from lanyinglog.machine import legacy_topic_table
from lanyinglog.machine.commands import (
    KIND_ACCESS,
    KIND_KEYED_BATCH,
    KIND_REFUSAL,
    KIND_TRANSACTION,
    SINCE,
    key_and_alias,
    parse_entry,
)
from lanyinglog.machine.idempotency_keys import kept_of
from lanyinglog.machine.parts import COMMANDS, COMMANDS_WITH_BATCH, PARTS, PRODUCERS_PART, StateParts
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.refusals import RefusedBatch
from lanyinglog.machine.state_part import ApplyContext, RunLocation
from lanyinglog.machine.tables import BatchChanges, TableChanges, parse_changes
from lanyinglog.machine.transaction import Preconditions
from lanyinglog.store.types import Checkpoint, EntryRecord, disk_bytes

Result = Stored | LanyingError
"""The result of one command. For a command that is not a batch, success is a `Stored` of no messages."""

_META = b"m"
"""The key of the machine's own row."""


class Applied(msgspec.Struct, frozen=True):
    """An entry once it is applied: the result of each of its commands, and the runs of accepted batches."""

    record: EntryRecord
    results: tuple[Result, ...]
    runs: Sequence[RunLocation]


class StateMachine(StateParts):
    def __init__(self) -> None:
        super().__init__()
        self.applied = 0
        self.last_seq = 0
        self.last_timestamp = 0
        self.end_bytes = 0
        """`disk_bytes` of all entries applied since the log began."""
        self.runs_since_checkpoint = 0
        self._records: list[EntryRecord] = []

    def apply(self, index: int, command: bytes) -> Applied:
        """Applies entry ``index``, which follows `applied`. It never raises, whatever the bytes of ``command`` are."""
        assert index == self.applied + 1, f"entry {index} applied after {self.applied}"
        first_seq = self.last_seq + 1
        entry = parse_entry(command)
        timestamp = max(entry.timestamp, self.last_timestamp + 1)
        first_timestamp = timestamp
        results: list[Result] = []
        runs: list[RunLocation] = []
        dropped: list[int] = []  # the positions of the commands that were rejected, or were retries
        for ordinal, (kind, body, batch) in enumerate(entry.commands):
            if kind in COMMANDS_WITH_BATCH:
                result = COMMANDS_WITH_BATCH[kind](self, index, command, (kind, body, batch), timestamp, runs)
            elif batch is None:
                result = self._apply_command(index, kind, body, timestamp)
            else:
                result = self._apply_messages(index, command, (kind, body, batch), timestamp, runs)
            results.append(result)
            if isinstance(result, Stored) and not result.duplicate:
                timestamp += result.count
            else:
                dropped.append(ordinal)
        self.applied = index
        self.end_bytes += disk_bytes(len(command))
        if not runs:
            first_timestamp = self.last_timestamp  # an entry without messages has that of the message before it
        count = self.last_seq + 1 - first_seq
        record = EntryRecord(index, first_seq, count, first_timestamp, tuple(dropped), self.end_bytes)
        self._records.append(record)
        self.runs_since_checkpoint += len(runs)
        return Applied(record, tuple(results), tuple(runs))

    @property
    def held_for(self) -> str | None:
        """What the oldest message is that a group holds: ``jobs`` or ``dead_letters``. None if no group holds any."""
        group = self.groups.table.get(self.holder or "")
        if group is None or self.held_seq > self.last_seq:
            return None
        if self.held_seq in group.letters:
            return "dead_letters"
        return "jobs"

    def context(self, index: int, timestamp: int) -> ApplyContext:
        admit = None
        if self.logs.is_active:
            admit = self.logs.admit
        return ApplyContext(index, self.last_seq, self.topics, self.producers, timestamp, self.level, admit)

    def _apply_command(self, index: int, kind: int, body: bytes, timestamp: int) -> Result:
        """Dispatches a command that is not a batch to its part."""
        if kind == KIND_REFUSAL and SINCE[kind] <= self.level:
            return self._apply_refusal(body, timestamp)
        if kind not in COMMANDS or SINCE[kind] > self.level:
            return BadBatch(f"malformed command of kind {kind}")
        part, apply = COMMANDS[kind]
        try:
            at = self.context(index, timestamp)
            result = apply(self.parts[part], body, at)
        except BadRequest as error:
            return error
        self._after_command(kind, at)
        if result is None:
            return Stored(self.last_seq + 1, 0, timestamp)
        return Stored(self.last_seq + 1, 0, result)  # a part's result travels in place of the timestamp

    def _apply_messages(
        self,
        index: int,
        entry: bytes,
        command: tuple[int, bytes, SkimmedBatch],
        timestamp: int,
        runs: list[RunLocation],
    ) -> Result:
        """Applies a batch or a transaction, along with its changes to tables and its deletions."""
        kind, body, batch = command
        _, _, batch_runs = batch
        sender = sender_of(entry, batch_runs)
        if sender and self.level < OWNERS_SINCE:
            return BadBatch("the log's feature level does not support batches with an owner yet")
        changes: BatchChanges = ()
        targets: Sequence[MessageRef] = ()
        for topic, _, _, _ in batch_runs:
            if topic.startswith("$"):
                try:
                    changes, targets = self._parse_effects(entry, batch_runs)
                except BadBatch as error:
                    return error
                break
        if kind == KIND_TRANSACTION:
            result = self._apply_transaction(index, body, batch, timestamp, runs)
        elif kind != KIND_KEYED_BATCH:
            result = self._apply_batch(index, batch, timestamp, runs, sender)
        else:
            result = self._apply_keyed_batch(index, body, batch, timestamp, runs, sender)
        if changes and isinstance(result, Stored) and not result.duplicate:
            # A retry must not change the rows again, because later batches may have changed them since.
            self.change_tables(changes, result, owner_of(entry, batch_runs))
        if targets and isinstance(result, Stored) and not result.duplicate:
            self.delete_messages(targets, result)
        return result

    def _parse_effects(
        self, entry: bytes, batch_runs: Sequence[SkimmedRun]
    ) -> tuple[BatchChanges, Sequence[MessageRef]]:
        """The changes to tables and the deletions in a batch. Raises `BadBatch` if one is invalid."""
        changes: BatchChanges = ()
        targets: Sequence[MessageRef] = ()
        if self.level >= TABLES_SINCE:
            changes = parse_changes(entry, batch_runs, expands=self.level >= COMPRESSED_CHANGES_SINCE)
        if self.level >= DELETIONS_SINCE:
            targets = targets_of_runs(entry, batch_runs)
        return changes, targets

    def _apply_keyed_batch(
        self, index: int, body: bytes, batch: SkimmedBatch, timestamp: int, runs: list[RunLocation], sender: str
    ) -> Result:
        idempotency_key, alias = key_and_alias(body)
        if alias is None:
            is_valid = idempotency_key is not None and self.level >= SINCE[KIND_KEYED_BATCH]
        else:
            is_valid = self.level >= ALIASES_SINCE
        if not is_valid:
            return BadBatch(f"malformed command of kind {KIND_KEYED_BATCH}")
        return self._apply_batch(index, batch, timestamp, runs, sender, idempotency_key, alias)

    def _apply_batch(
        self,
        index: int,
        batch: SkimmedBatch,
        timestamp: int,
        runs: list[RunLocation],
        sender: str,
        idempotency_key: bytes | None = None,
        alias: bytes | None = None,
    ) -> Result:
        """Stores a batch if it is the next of its producer. A retry gets the result of the first attempt (P4)."""
        id, number, batch_runs = batch
        producer, verdict = self.producers.look_up(id, number, sender, idempotency_key, alias)
        if verdict is not None:
            return verdict
        if self.logs.is_active:
            wrong_log = self.logs.admit(batch_runs, timestamp, is_due=True)
            if wrong_log is not None:
                return wrong_log
        if not self._has_capacity_for(batch_runs):
            return TooManyTopics(f"batch {number} would create a topic, but the topic limit is reached")
        ack = self.store(index, batch_runs, timestamp, runs)
        self.producers.accept(producer, number, ack, self.level, *kept_of(id, sender, idempotency_key, alias))
        return ack

    def _apply_transaction(
        self, index: int, body: bytes, batch: SkimmedBatch, timestamp: int, runs: list[RunLocation]
    ) -> Result:
        """Atomically stores a batch and settles messages. A retry finds its messages settled, so transactions need no
        row in the producer table.
        """
        if SINCE[KIND_TRANSACTION] > self.level:
            return BadBatch("the log's feature level does not support transactions yet")
        try:
            preconditions = Preconditions.decode(body)
        except BadRequest as error:
            return error
        # Every check precedes the first change, so that a refused transaction leaves nothing behind.
        refusal = self.groups.verdict(preconditions.settles)
        if refusal is not None:
            return refusal
        if preconditions.is_dead_letter and any(seq in self.deletions.seqs for _, _, seq in preconditions.settles):
            # The leader may have looked for the message's copies already, and would never find this one.
            self.groups.take(preconditions.settles, None, self.level)
            return Lost("the message was deleted, so it gets no dead letter")
        if preconditions.delayed_key is not None and preconditions.delayed_key not in self.delayed.sizes:
            return Lost("the delayed batch was already published or cancelled")
        producer, number, batch_runs = batch
        attempt = Attempt(producer, number)
        if self.receipts.is_aborted(attempt):
            return Lost("the worker has aborted this transaction, so nothing was published")
        if self.logs.is_active:
            wrong_log = self.logs.admit(batch_runs, timestamp, is_due=True)
            if wrong_log is not None:
                return wrong_log
        if not self._has_capacity_for(batch_runs):
            return TooManyTopics("a transaction would create a topic, but the topic limit is reached")
        if preconditions.access is not None:
            changed = self._apply_access(index, preconditions.access, timestamp)
            if not isinstance(changed, Stored):
                return changed
        ack = self.store(index, batch_runs, timestamp, runs)
        dead_letter_seq = None
        if preconditions.is_dead_letter:
            dead_letter_seq = ack.first_seq
        self.groups.take(preconditions.settles, dead_letter_seq, self.level)
        if preconditions.settles and not preconditions.is_dead_letter:
            self.receipts.note_commit(attempt, ack, self.level)
        if preconditions.delayed_key is not None:
            self.delayed.take(preconditions.delayed_key)
            self.delayed.note_outcome(preconditions.delayed_key, ack.first_seq, self.level)
        return ack

    def _apply_refusal(self, body: bytes, timestamp: int) -> Result:
        """Records a refusal, unless its batch has a verdict already, or would not get as far as its conditions."""
        try:
            refused = RefusedBatch.decode(body)
        except BadRequest as error:
            return error
        if refused.settles:
            earlier: Result | None = self.groups.verdict(refused.settles)
        else:
            _, earlier = self.producers.look_up(
                refused.producer, refused.number, refused.sender, refused.idempotency_key, refused.alias
            )
        if earlier is None and refused.attempt is not None:
            earlier = self.producers.refusal_of(refused.attempt, refused.sender)
        if earlier is None and self.logs.is_active:
            earlier = self.logs.refusal([refused.topic])
        if earlier is not None:
            # Every copy of a batch gets one answer, or a retry could be refused after its first attempt was stored.
            return earlier
        self.producers.refuse(refused, timestamp, self.level)
        return refused.refusal.error()

    def _apply_access(self, index: int, body: bytes, timestamp: int) -> Result:
        if self.level < AUDIT_SINCE:
            return BadBatch("the log's feature level does not support messages about keys yet")
        return self._apply_command(index, KIND_ACCESS, body, timestamp)

    def _has_capacity_for(self, runs: Sequence[SkimmedRun]) -> bool:
        """Whether the topics of all ``runs`` exist or fit into the table. Drops empty topics to free capacity."""
        if self._feature_level.number >= UNLIMITED_TOPICS_SINCE:
            return True
        new = self.topics.new_among(runs)
        if new and self.level >= TOPICS_GO_SINCE:
            self.topics.forget(before=self.log_start.first_seq, new=new)
            new = self.topics.new_among(runs)
        return not new or len(self.topics) + new <= legacy_topic_table.TOPICS_MAX

    def store(self, index: int, batch_runs: Sequence[SkimmedRun], timestamp: int, runs: list[RunLocation]) -> Stored:
        """Gives the messages of a batch their seqs and timestamps, and appends its runs to ``runs``."""
        topics = None  # only a log of an old feature level keeps a table of its topics
        if self._feature_level.number < UNLIMITED_TOPICS_SINCE:
            topics = self.topics
        first_seq = seq = self.last_seq + 1
        next_timestamp = timestamp
        for topic, count, start, stop in batch_runs:
            runs.append((topic, seq, next_timestamp, count, start, stop))
            seq += count
            next_timestamp += count
            if topics is not None:
                topics.count(topic, index, count, stop - start, seq - 1, next_timestamp - 1)
        self.last_seq = seq - 1
        self.last_timestamp = next_timestamp - 1
        return Stored(first_seq, seq - first_seq, timestamp)

    def take_checkpoint(self) -> Checkpoint:
        """Returns all that changed since the last call, as of `applied`. It is given once: the caller must store it."""
        rows: dict[bytes, bytes | None] = {_META: codec.pack([self.last_seq, self.last_timestamp, self.end_bytes])}
        for letter, part, _ in PARTS:
            rows.update((letter + key, row) for key, row in self.parts[part].take_changes().items())
        taken = self.table_changes
        if taken.count:
            rows.update(taken.as_rows())
            taken.next = self.table_changes = TableChanges()
        records = self._records
        self._records = []
        self.runs_since_checkpoint = 0
        return Checkpoint(self.applied, records, rows, self.topics.take_postings())

    @property
    def entries_since_checkpoint(self) -> int:
        return len(self._records)

    def load(self, applied: int, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Restores the state from the checkpointed ``rows`` as of entry ``applied``."""
        self.applied = applied
        tables: dict[bytes, dict[bytes, bytes]] = {}

        def of_producers() -> Iterator[tuple[bytes, bytes]]:
            """Yields the rows of producers, and sets the other rows aside. A dict of the producers' rows would be
            larger than their table.
            """
            for key, row in rows:
                if key[:1] == PRODUCERS_PART:
                    yield key[1:], row
                elif key == _META:
                    self.last_seq, self.last_timestamp, self.end_bytes = codec.unpack(row)
                else:
                    tables.setdefault(key[:1], {})[key[1:]] = row

        self.producers.load_each(of_producers())
        for letter, part, _ in PARTS:  # the feature level first, for the clearest error
            if part is not Producers:
                self.parts[part].load(tables.pop(letter, {}))
        if self.level < UNLIMITED_TOPICS_SINCE:
            self.purges.purged = Purged(self.topics.purged_seqs())
        self._update_hidden()
        if tables:
            raise UnsupportedVersion(
                f"the log's state has rows of a kind that this version of lanyinglog does not know ({min(tables)!r}):"
                " install the version that wrote them"
            )


def locate_runs(command: bytes, record: EntryRecord) -> tuple[RunLocation, ...]:
    """Finds the topic, seqs and position of each accepted run in an entry that was applied before. It gives the same as
    `Applied.runs`, from the entry's bytes and its record alone.
    """
    if record.count == 0:
        return ()
    seq = record.first_seq
    timestamp = record.timestamp
    runs = []
    for ordinal, (_, _, batch) in enumerate(parse_entry(command).commands):
        if batch is None or ordinal in record.dropped:
            continue
        _, _, batch_runs = batch
        for topic, count, start, stop in batch_runs:
            runs.append((topic, seq, timestamp, count, start, stop))
            seq += count
            timestamp += count
    return tuple(runs)
