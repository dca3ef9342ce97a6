"""The reference model of the log: every committed entry, as the first node applied it. All nodes and clients must
agree.

Each message has a unique payload. So messages can be compared with what was sent, without relying on a seq, a batch
number or a table of the product.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import Protocol

from lanyinglog.client.network.cluster_pin import ClusterPin
from lanyinglog.errors import BatchOutOfOrder, LanyingError, Outcome, ProducerUnknown, Rewound
from lanyinglog.format.batch import Message, decode_run
from lanyinglog.format.groups import DEAD
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.results import Stored
from lanyinglog.format.topics import DELETED_PREFIX, is_deletion, matcher, subject_of
from lanyinglog.machine.commands import KIND_PURGE, NO_OP, parse_entry
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.state_machine import Applied
from lanyinglog.store.types import Entry, EntryRecord, entry_crc
from lanyinglog.wire.replies import Welcome
from simulator.checkers.node_view import NodeView
from simulator.checkers.state_checksums import StateChecksumAudit
from simulator.environment import Environment
from simulator.history import Violation

IDENTITY_HEADER = "id"
_CHECKED_ELSEWHERE = (DEAD, "mqtt.", "$table.mqtt.", "$table.lanyinglog.", "$table.stock", DELETED_PREFIX)
"""The topics whose messages repeat the payloads of others."""
CLUSTER = "sim"
"""The name of a cluster begins with this. The number of its log follows."""


@dataclass(slots=True, eq=False)
class SentBatch:
    """A batch as its producer built it, and its outcome."""

    client: str
    ordinal: int
    """Its position among the batches of its producer."""
    runs: tuple[bytes, ...]
    tokens: tuple[tuple[str, bytes], ...]
    """The topic and payload of each message."""
    first_seq: int = 0
    """The seq at which it became visible, or 0."""
    timestamp: int = 0
    result: Stored | LanyingError | None = None
    lost_by_restore: bool = False
    """Whether it was acknowledged, and a restore from an older backup has lost it."""

    @property
    def count(self) -> int:
        return len(self.tokens)


@dataclass(frozen=True, slots=True)
class Committed:
    """An applied entry."""

    term: int
    crc: int
    applied: Applied
    command: bytes = NO_OP


@dataclass(frozen=True, slots=True)
class BackupPrefix:
    """The beginning of log number ``history``, as a backup holds it."""

    history: int
    entries: list[Committed]
    messages: list[Message]
    index_of: list[int]


class LogObserver(Protocol):
    """A checker that follows the committed log."""

    def applied(self, index: int, command: bytes) -> None:
        """The first node has applied entry ``index``."""

    def stored(self, message: Message) -> None:
        """The log has a new message."""


class CommittedLog:
    """The committed history, with which all nodes and clients are compared."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self.observers: list[LogObserver] = []
        first = Applied(EntryRecord(1, 1, 0, 0), (), ())  # every node writes this first, empty entry itself
        self.entries = [Committed(0, entry_crc(1, 0, NO_OP), first)]
        self.messages: list[Message] = []
        """All messages that were ever visible, also those that retention has removed."""
        self.first_seq = self._oldest_restored = 1
        """The first seq of the log, after the newest trim that any node has applied."""
        self._index_of: list[int] = []  # seq - 1 -> entry index
        self._batch_of: dict[bytes, tuple[SentBatch, int]] = {}  # payload -> batch and offset in it
        self._newest: dict[str, int] = {}  # client -> ordinal of its newest visible batch
        self._purges: list[tuple[int, str, int]] = []  # entry index, filter, and the last seq before it
        self._trims: list[tuple[int, int]] = []  # entry index, and the first seq after it
        self.expired_by: dict[int, int] = {}
        """For each seq that a rule has expired, the index of that entry (`checkers.rules`)."""
        self.deleted_by: dict[int, int] = {}
        """For each seq that is deleted, the index of the first entry that did so."""
        self._state_checksums = StateChecksumAudit()
        self.acknowledged = 0
        self.abandoned_logs: list[list[Message]] = []
        """The messages of each log before this one, which was restored from a backup."""
        self._restored_from: list[int] = []  # for each log but the first: the number of the one in its backup
        self._had_eras: list[bool] = []  # and whether the log in that backup had an era

    def sent(self, batch: SentBatch) -> None:
        """Notes ``batch`` before its producer sends it, perhaps several times."""
        for position, (_, payload) in enumerate(batch.tokens):
            self._batch_of[payload] = (batch, position)

    def batches(self) -> list[SentBatch]:
        """All batches that were made."""
        return [batch for batch, position in self._batch_of.values() if position == 0]

    # ------------------------------------------------------------------------------------------------------ apply
    def applied(self, node: NodeView, entry: Entry, applied: Applied) -> None:
        """Checks ``entry``, which ``node`` has applied."""
        self._state_checksums.applied(node, self.history)
        index = entry.index
        if index > len(self.entries) + 1:
            detail = f"{node.name} applies entry {index}, but nobody has applied {len(self.entries) + 1} yet"
            raise Violation("state-machine safety", detail, ("entry", index))
        if index == len(self.entries) + 1:
            for observer in self.observers:
                observer.applied(index, entry.command)
            self.entries.append(Committed(entry.term, entry.crc, applied, entry.command))
            self._extend(index, entry, applied)
            self._note_purges(index, entry, applied)
            self._check_trim(node)
            return
        known = self.entries[index - 1]
        if (known.term, known.crc) != (entry.term, entry.crc):
            detail = f"{node.name} applies entry {index} of term {entry.term}, but others one of term {known.term}"
            raise Violation("state-machine safety", detail, ("entry", index))
        if known.applied.record != applied.record or known.applied.runs != applied.runs:
            detail = (
                f"entry {index} means {applied.record} on {node.name} and {known.applied.record} where it was applied"
                " first"
            )
            raise Violation("state-machine safety", detail, ("entry", index))
        if [_comparable(one) for one in known.applied.results] != [_comparable(one) for one in applied.results]:
            raise Violation("state-machine safety", f"entry {index} has other results on {node.name}", ("entry", index))

    def _extend(self, index: int, entry: Entry, applied: Applied) -> None:
        """Compares new messages with what was sent."""
        begun: list[SentBatch] = []
        expected: list[tuple[SentBatch, int]] = []
        for _, first_seq, timestamp, _, start, stop in applied.runs:
            data = entry.command[start:stop]
            for message in decode_run(data, first_seq=first_seq, timestamp=timestamp):
                self._check_next(index, message)
                for observer in self.observers:
                    observer.stored(message)
                if is_deletion(message.topic):
                    self._note_deletion(index, message)
                if message.topic.startswith(_CHECKED_ELSEWHERE) or not identity_of(message):
                    self.messages.append(message)
                    self._index_of.append(index)
                    continue
                batch, position = self._batch_of[identity_of(message)]
                if position == 0:
                    if expected:
                        self._raise_torn(index, expected[0][0])
                    self._begin(index, batch, message)
                    begun.append(batch)
                    expected = [(batch, number) for number in range(1, batch.count)]
                elif expected and expected[0] == (batch, position):
                    expected.pop(0)
                else:
                    self._raise_torn(index, batch)
                if message.topic != batch.tokens[position][0]:
                    raise Violation("P2 content", f"message {message.seq} is of another topic", ("entry", index))
                self.messages.append(message)
                self._index_of.append(index)
        if expected:
            self._raise_torn(index, expected[0][0])

    def _note_deletion(self, index: int, deletion: Message) -> None:
        """A deletion may name another topic than its message has only if that message is gone."""
        target = self.messages[int(deletion.payload) - 1]
        is_gone = target.seq < self.oldest_required_seq or self.is_purged(target.topic, target.seq)
        if subject_of(deletion.topic) != target.topic and not is_gone:
            detail = f"message {target.seq} of {target.topic} is deleted by a message to {deletion.topic}"
            raise Violation("a deletion names its topic", detail, ("entry", index))
        self.deleted_by.setdefault(target.seq, index)
        self._env.count("deletion")

    def is_deleted(self, seq: int, *, applied: int = SEQ_MAX) -> bool:
        return seq in self.deleted_by and self.deleted_by[seq] <= applied

    def _note_purges(self, index: int, entry: Entry, applied: Applied) -> None:
        if self._env.plan.purges:
            for (kind, body, _), result in zip(parse_entry(entry.command).commands, applied.results, strict=True):
                if kind == KIND_PURGE and isinstance(result, Stored):
                    self._purges.append((index, Purge.decode(body).filter, result.first_seq - 1))

    def is_purged(self, topic: str, seq: int, *, applied: int = SEQ_MAX) -> bool:
        """Whether the entries up to ``applied`` hide message ``seq``, which is of ``topic``."""
        return self.is_deleted(seq, applied=applied) or self.is_run_hidden(topic, seq, applied=applied)

    def is_run_hidden(self, topic: str, seq: int, *, applied: int = SEQ_MAX) -> bool:
        """Whether a purge or a rule in the entries up to ``applied`` hides the run of ``topic`` with ``seq``."""
        if seq in self.expired_by and self.expired_by[seq] <= applied:
            return True
        return any(
            seq <= last_seq and index <= applied and matcher((pattern,))(subject_of(topic))
            for index, pattern, last_seq in self._purges
        )

    def first_seq_as_of(self, applied: int) -> int:
        """The first seq of the log after the entry ``applied``."""
        return max([self._oldest_restored, *(seq for index, seq in self._trims if index <= applied)])

    def _check_trim(self, node: NodeView) -> None:
        """The first node applies a trim: the log may not grow at its beginning, and must keep enough."""
        machine, limit = node.core.applier.machine, self._env.plan.keep_messages
        if machine.log_start.first_seq == self.first_seq:
            return
        if machine.log_start.first_seq < self.first_seq or machine.log_start.first_seq > len(self.messages) + 1:
            detail = f"the log begins at seq {machine.log_start.first_seq}, but it began at {self.first_seq}"
            raise Violation("retention", detail, ("node", node.name))
        self.first_seq = machine.log_start.first_seq
        self._trims.append((len(self.entries), self.first_seq))
        self._env.count("trim")
        kept = len(self.messages) + 1 - self.first_seq
        if limit is not None and self._env.plan.keep_age_s is None and kept < limit:
            raise Violation("retention", f"{kept} messages are kept, but the limit is {limit}", ("node", node.name))

    def _check_next(self, index: int, message: Message) -> None:
        if message.seq != len(self.messages) + 1:
            detail = f"entry {index} gives seq {message.seq}, {len(self.messages) + 1} comes next"
            raise Violation("P2 gapless", detail, ("entry", index))
        if self.messages and message.timestamp <= self.messages[-1].timestamp:
            detail = f"message {message.seq} at {message.timestamp} follows one at {self.messages[-1].timestamp}"
            raise Violation("P2 timestamps", detail, ("entry", index))

    def _begin(self, index: int, batch: SentBatch, message: Message) -> None:
        about = (("entry", index), ("client", batch.client))
        if batch.first_seq:
            detail = f"batch {batch.ordinal} of {batch.client} is stored at seq {batch.first_seq} and at {message.seq}"
            raise Violation("P4 once", detail, *about)
        newest = self._newest.get(batch.client, -1)
        is_given_up = isinstance(batch.result, LanyingError) and batch.result.outcome is Outcome.UNKNOWN
        if batch.ordinal < newest and not is_given_up:  # the log can't order it: later ones have a new producer id
            detail = f"batch {batch.ordinal} of {batch.client} is stored after its batch {newest}"
            raise Violation("P5 FIFO", detail, *about)
        if isinstance(batch.result, LanyingError) and batch.result.outcome is Outcome.DEFINITE:
            detail = f"batch {batch.ordinal} of {batch.client} is stored, but its producer was told: {batch.result!r}"
            raise Violation("P7 true outcomes", detail, *about)
        batch.first_seq, batch.timestamp = message.seq, message.timestamp
        self._newest[batch.client] = max(newest, batch.ordinal)

    def _raise_torn(self, index: int, batch: SentBatch) -> None:
        detail = f"entry {index} has only a part of batch {batch.ordinal} of {batch.client}"
        raise Violation("P3 atomic", detail, ("entry", index), ("client", batch.client))

    # ---------------------------------------------------------------------------------------------------- restores
    @property
    def history(self) -> int:
        """The number of the present log. It rises with each restore."""
        return len(self.abandoned_logs)

    @property
    def cluster(self) -> str:
        """The name of the present cluster. A restored one has a name of its own."""
        return f"{CLUSTER}{0 if self._env.plan.restores_keep_name else self.history}"

    @property
    def continues_all_logs(self) -> bool:
        """Whether each log was restored from the one before it, and its eras show that (see `check_pin`)."""
        return all(self._had_eras) and self._restored_from == list(range(self.history))

    def prefix(self, commit: int) -> BackupPrefix:
        """The log up to entry ``commit``."""
        index_of = [index for index in self._index_of if index <= commit]
        return BackupPrefix(self.history, self.entries[:commit], self.messages[: len(index_of)], index_of)

    def restored(self, prefix: BackupPrefix, *, first_seq: int, oldest_seq: int, had_eras: bool) -> None:
        """Restarts the log after ``prefix``. Only what came after that is lost."""
        self._had_eras.append(had_eras)
        self._restored_from.append(prefix.history)
        self.abandoned_logs.append(self.messages)
        self.entries, self.messages, self._index_of = list(prefix.entries), list(prefix.messages), list(prefix.index_of)
        self.first_seq, self._oldest_restored = first_seq, oldest_seq
        self._purges = [purge for purge in self._purges if purge[0] <= len(self.entries)]
        self._trims = [trim for trim in self._trims if trim[0] <= len(self.entries)]
        self.deleted_by = {seq: index for seq, index in self.deleted_by.items() if index <= len(self.entries)}
        self._newest.clear()
        for batch in self.batches():
            batch.first_seq = batch.timestamp = 0
        for message in filter(identity_of, self.messages):
            batch, position = self._batch_of[identity_of(message)]
            if position == 0:
                batch.first_seq, batch.timestamp = message.seq, message.timestamp
                self._newest[batch.client] = max(self._newest.get(batch.client, -1), batch.ordinal)
        for batch in self.batches():
            batch.lost_by_restore = isinstance(batch.result, Stored) and batch.first_seq == 0

    def shared_with(self, history: int) -> int:
        """The last seq up to which log number ``history`` and the present one have the same messages."""
        pairs = zip([*self.abandoned_logs, self.messages][history], self.messages, strict=False)
        return sum(1 for _ in itertools.takewhile(lambda pair: pair[0] is pair[1], pairs))

    def check_pin(self, pin: ClusterPin, welcome: Welcome) -> ClusterPin | None:
        """Returns a client's `ClusterPin` after a ``welcome``, or None if the client rejects that node.

        If the current log does not continue the one that the client knows, or that can't be determined, its user
        restarts it with a new pin.
        """
        if pin.accepts(welcome):
            return pin
        assert pin.cluster is not None
        older, known = self.history, int(pin.cluster.removeprefix(CLUSTER))
        while older > known:
            older = self._restored_from[older - 1]
        if welcome.lineage == () or (older == known and all(self._had_eras[known:])):
            return None
        pin = ClusterPin()
        pin.accepts(welcome)
        return pin

    def check_rewound(
        self, client: str, history: int, seen: int, told: Rewound | None, *, knows_one_era: bool = False
    ) -> None:
        """Checks a client that has seen seq ``seen`` of log ``history`` and continues with the current log. It must get
        `Rewound` if and only if the two differ up to there."""
        shared = min(seen, self.shared_with(history)) if history != self.history else seen
        if (seen, shared) == ((seen, seen) if told is None else (told.seen, told.shared)):
            return
        # The client may know no era that was in the backup, and then can't say what both logs have in common.
        knows_no_shared_era = history != self.history and (knows_one_era or not all(self._had_eras[history:]))
        if knows_no_shared_era and told is not None and (told.seen, told.shared) == (seen, 0):
            return
        heard = "nothing" if told is None else repr(told.message)
        detail = f"{client} has seen seq {seen}, of which {shared} are as they were before the restore; it gets {heard}"
        raise Violation("a restore is reported", detail, ("client", client))

    # ------------------------------------------------------------------------------------------------------- acks
    def index_of(self, seq: int) -> int:
        """The index of the entry that holds message ``seq``."""
        return self._index_of[seq - 1]

    def settled(self, batch: SentBatch, result: Stored | LanyingError) -> None:
        """Checks ``result``, which the producer of ``batch`` was told."""
        about = (("client", batch.client),)
        if batch.result is not None:
            raise Violation("P7 true outcomes", f"batch {batch.ordinal} of {batch.client} is settled twice", *about)
        batch.result = result
        if isinstance(result, Stored):
            self.acknowledged += batch.count
            if batch.first_seq == 0:
                detail = f"batch {batch.ordinal} of {batch.client} is acknowledged but not stored"
                raise Violation("P1 durable", detail, *about)
            if (result.first_seq, result.timestamp, result.count) != (batch.first_seq, batch.timestamp, batch.count):
                detail = (
                    f"batch {batch.ordinal} of {batch.client} is at seq {batch.first_seq}, time {batch.timestamp},"
                    f" but its acknowledgement says {result}"
                )
                raise Violation("P2 ack", detail, *about, ("entry", self._index_of[batch.first_seq - 1]))
        elif isinstance(result, BatchOutOfOrder | ProducerUnknown):
            detail = f"batch {batch.ordinal} of {batch.client} is refused because of its number: {result!r}"
            raise Violation("a producer continues", detail, *about)
        elif result.outcome is Outcome.DEFINITE and batch.first_seq:
            detail = f"batch {batch.ordinal} of {batch.client} is stored, but its producer was told: {result!r}"
            raise Violation("P7 true outcomes", detail, *about, ("entry", self._index_of[batch.first_seq - 1]))

    # ------------------------------------------------------------------------------------------------------ reads
    def check_read(self, reader: str, node: str, message: Message) -> None:
        """Checks ``message``, which a subscriber got from ``node``."""
        if message.seq > len(self.messages):
            detail = f"{reader} got seq {message.seq} from {node}, committed are {len(self.messages)}"
            raise Violation("P2 one order", detail, ("client", reader), ("node", node))
        known = self.messages[message.seq - 1]
        if known != message:
            detail = f"{reader} got {message} from {node}; it is {known}"
            raise Violation("P2 one order", detail, ("client", reader), ("entry", self._index_of[message.seq - 1]))

    @property
    def oldest_required_seq(self) -> int:
        """No node may lack a message from this one on."""
        return max(self.first_seq, self._oldest_restored)

    def check_begins(self, reader: str, node: str, *, wanted: int, begins_at: int) -> None:
        """``node`` lets ``reader`` begin at ``begins_at``, although it needs ``wanted``. Messages between must be
        gone."""
        if begins_at > max(wanted, self.oldest_required_seq):
            detail = f"{reader} needs seq {wanted}, but {node} begins at {begins_at}, and the log at {self.first_seq}"
            raise Violation("P2 continuity", detail, ("client", reader), ("node", node))


def identity_of(message: Message) -> bytes:
    """A delete has no payload, so a producer puts one into a header. Empty for a delete by the product's client,
    and for the deletion of a message.
    """
    if is_deletion(message.topic):
        return b""
    return message.payload or message.headers.get(IDENTITY_HEADER, "").encode()


def _comparable(result: Stored | LanyingError) -> object:
    return result if isinstance(result, Stored) else (result.code, result.message)
