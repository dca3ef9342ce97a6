"""Delayed batches, as replicated state. They are stored but have no seqs yet, so nobody can read them.

A delayed batch is a command with a due time. At that time the leader proposes the batch again as a transaction
(`transaction`), which assigns its seqs. The state tracks the pending batches, so each is published once.

The payloads are in state rows on disk, not in memory. So they outlive the entry that carried them, and joining nodes
receive them with the snapshot.

A batch delayed by a duration keeps that duration in a second row. The clock that converted it to a due time may have
been far ahead, in which case the leader uses the duration (`groups.delayed_publisher`).

A batch with notifications can be *shortened*: the leader replaces it with one that lacks those of a forgotten user. The
number of its messages then falls, and so tells its versions apart.

Publishing and cancelling are both entries, so the order of the log decides a race between them. The outcome of the
latest batches is kept, so that a cancellation which comes too late, or is retried, can report it.
"""

from __future__ import annotations

import struct
from collections import Counter, OrderedDict
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from sortedcontainers import SortedDict

from lanyinglog.errors import BadBatch, BadRequest, LanyingError
from lanyinglog.format.batch import ALIAS_BYTES, owner_of, sender_of, skim_batch
from lanyinglog.format.levels import ALIASES_SINCE, ALIKE_SINCE, DELAY_OUTCOMES_SINCE, END_USERS_SINCE, OWNERS_SINCE
from lanyinglog.format.notifications import NOTIFY_TOPIC
from lanyinglog.format.owners import SharedLimit, add_held
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import (
    HAS_ALIAS,
    HAS_DURATION,
    KEYED_DELAY_HEAD,
    KIND_DELAY,
    KIND_DELAY_FOR,
    KIND_KEYED_DELAY,
)
from lanyinglog.machine.idempotency_keys import kept_of
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.machine.tables import parse_changes

DELAYED_BATCHES_MAX = 200_000
DELAYED_BYTES_MAX = 256 << 20
"""Limits for all pending batches, in number and in bytes. A node reads them all once at startup."""
DUE_AT_ONCE = 512
DUE_BYTES = 4 << 20
"""Limits for the batches that are published together, in number and in bytes."""
OUTCOMES_MAX = 50_000
"""How many of the latest published or cancelled batches are remembered."""
MOVED_NS_MAX = 1_000_000
"""About how much later a batch is due if another user's has its time and id."""
KEY = struct.Struct(">QQ")
"""When a batch is due (ns since the epoch), and its id, in this order."""
_DELAY = struct.Struct(">Q")
_SHORTEN = struct.Struct(f">{KEY.size}sI")
"""The key of a batch, and the number of messages that it must still have."""
_OF_DELAY = b"d"
"""The suffix of a batch's key for the row that holds its delay."""
_OUTCOME = struct.Struct(">QQ")
"""The ordinal of an outcome, and the first seq of the batch, or 0 if it was cancelled."""
_OF_OUTCOME = b"o"


def shared_limits() -> tuple[SharedLimit, SharedLimit]:
    """The limits on the number of pending batches, and on their bytes."""
    return SharedLimit(DELAYED_BATCHES_MAX, "delayed batches"), SharedLimit(DELAYED_BYTES_MAX, "delayed bytes")


class OwnedBatch(NamedTuple):
    """The owner of a pending batch, and the tables that it will put rows into."""

    owner: str
    tables: tuple[str, ...]


class DelayedBatches:
    """The pending delayed batches, ordered by due time, as a part of the state."""

    def __init__(self) -> None:
        self.sizes: dict[bytes, int] = SortedDict()
        """The size of each batch that waits, by its key."""
        self.delays: dict[bytes, int] = {}
        """The delay (ns) of the batches that were scheduled by duration."""
        self.bytes = 0
        self.owned: dict[bytes, OwnedBatch] = {}
        """By key, the batches that have an owner."""
        self.held: Counter[str] = Counter()
        self.held_bytes: Counter[str] = Counter()
        self.writers: dict[str, Counter[str]] = {}
        """By table, how many batches of each owner will put rows. It counts towards the limit on tables."""
        self.notifying: dict[bytes, bytearray] = {}
        """The batches that have notifications, by key. Each value is a cache for `groups.delayed_admin`, and no part of
        the replicated state."""
        self._counts: dict[bytes, int] = {}  # the messages of each batch that is `notifying`, or was shortened
        self.outcomes: OrderedDict[bytes, int] = OrderedDict()
        """The first seq of each batch that was published lately, or 0 if it was cancelled. The oldest is first."""
        self._ordinal = 0  # of the newest outcome
        self._fresh: dict[bytes, bytes | None] = {}  # rows that are in no checkpoint yet

    def put(
        self, body: bytes, at: ApplyContext, idempotency_key: bytes | None = None, alias: bytes | None = None
    ) -> int:
        """Applies a delay command (`encode_delay`) and returns the due time. A retry returns the original due time, by
        which the batch can be cancelled.
        """
        key, batch = body[: KEY.size], body[KEY.size :]
        skimmed = skim_batch(batch, 0, len(batch))
        if skimmed is None:
            raise BadRequest("malformed delayed batch")
        id, number, runs = skimmed
        sender = sender_of(batch, runs)
        producer, verdict = at.producers.look_up(id, number, sender, idempotency_key, alias)
        if isinstance(verdict, LanyingError):
            raise verdict
        due: int
        due, delayed_id = KEY.unpack(key)
        if verdict is not None:  # a duplicate
            return verdict.first_seq or due
        if at.admit is not None:
            refusal = at.admit(runs, at.timestamp)
            if refusal is not None:
                raise refusal
        if len(self.sizes) >= DELAYED_BATCHES_MAX or self.bytes + len(batch) > DELAYED_BYTES_MAX:
            raise BadRequest(f"too many delayed batches are pending: {len(self.sizes)}, with {self.bytes} bytes")
        owner = owner_of(batch, runs)
        if owner:
            self._check_share(owner, len(batch), at.level)
        if at.level >= END_USERS_SINCE and (producer != id or self._is_anothers(key, owner)):
            key = self._free_key(key, at.timestamp)
            due = int(KEY.unpack(key)[0])
        if key in self.sizes and at.level >= ALIKE_SINCE:
            raise BadRequest("another delayed batch has this time and id: give each a random id")
        # It has no seq yet, so the ack's seq field holds its due time.
        remembered_due = due if at.level >= ALIKE_SINCE else 0
        ack = Stored(remembered_due, 0, at.timestamp)
        at.producers.accept(producer, number, ack, at.level, *kept_of(id, sender, idempotency_key, alias, delayed_id))
        self.bytes += len(batch) - self.sizes.get(key, 0)
        self.sizes[key] = len(batch)
        self._fresh[key] = batch
        self._note_content(key, batch)
        return due

    def _is_anothers(self, key: bytes, owner: str) -> bool:
        if key not in self.sizes:
            return False
        known_owner = self.owned[key].owner if key in self.owned else ""
        return owner != known_owner

    def _free_key(self, key: bytes, timestamp: int) -> bytes:
        """Returns ``key``, or if that is taken, a free one with a slightly later due time. The time changes because
        clients learn it from the reply, but not the id. Steps vary, so that a crowd needs few each.
        """
        due, id = KEY.unpack(key)
        step = 1 + timestamp % MOVED_NS_MAX
        while key in self.sizes or key in self.outcomes:
            due, step = (due + step) % (1 << 63), 1
            key = KEY.pack(due, id)
        return key

    def _check_share(self, owner: str, size: int, level: int) -> None:
        if level < OWNERS_SINCE:
            raise BadRequest("the log's feature level does not support batches with an owner yet")
        batches, all_bytes = shared_limits()
        why = batches.refusal(held=self.held[owner], used=len(self.sizes), more=1)
        if not why:
            why = all_bytes.refusal(held=self.held_bytes[owner], used=self.bytes, more=size)
        if why:
            raise BadRequest(f"{why}: cancel some, or wait until they are due")

    def _note_content(self, key: bytes, batch: bytes) -> None:
        skimmed = skim_batch(batch, 0, len(batch))
        if skimmed is None:
            return
        if any(run[0] == NOTIFY_TOPIC for run in skimmed[2]):
            self.notifying[key] = bytearray()
            self._counts[key] = _count_in(batch)
        owner = owner_of(batch, skimmed[2])
        if owner:
            tables = {}
            with suppress(BadBatch):  # such a batch is never published
                tables = {run.table: None for _, run in parse_changes(batch, skimmed[2]) if any(run.values)}
            self.owned[key] = OwnedBatch(owner, tuple(tables))
            self._count(self.owned[key], len(batch), 1)

    def _forget_content(self, key: bytes, size: int) -> None:
        self.notifying.pop(key, None)
        self._counts.pop(key, None)
        if key in self.owned:
            self._count(self.owned.pop(key), size, -1)

    def _count(self, batch: OwnedBatch, size: int, step: int) -> None:
        add_held(self.held, batch.owner, step)
        add_held(self.held_bytes, batch.owner, step * size)
        for table in batch.tables:
            add_held(self.writers.setdefault(table, Counter()), batch.owner, step)
            if not self.writers[table]:
                del self.writers[table]

    def put_for(
        self, body: bytes, at: ApplyContext, idempotency_key: bytes | None = None, alias: bytes | None = None
    ) -> int:
        """Applies a command that delays a batch by a duration (`encode_delay_for`), remembers that duration, and
        returns the due time.
        """
        if len(body) < _DELAY.size:
            raise BadRequest("malformed delayed batch")
        waiting, due = len(self.sizes), self.put(body[_DELAY.size :], at, idempotency_key, alias)
        if len(self.sizes) > waiting:
            key = KEY.pack(due, KEY.unpack_from(body, _DELAY.size)[1])
            self.delays[key] = _DELAY.unpack_from(body)[0]
            self._fresh[key + _OF_DELAY] = body[: _DELAY.size]
        return due

    def put_keyed(self, body: bytes, at: ApplyContext) -> int:
        """Applies a delay command with an idempotency key (`encode_keyed`), and returns the due time."""
        if len(body) < KEYED_DELAY_HEAD.size:
            raise BadRequest("malformed delayed batch")
        keyed = _decode_keyed(body)
        if keyed.alias is not None and at.level < ALIASES_SINCE:
            raise BadRequest("the log's feature level does not support aliases yet")
        if keyed.kind == KIND_DELAY_FOR:
            return self.put_for(keyed.body, at, keyed.idempotency_key, keyed.alias)
        return self.put(keyed.body, at, keyed.idempotency_key, keyed.alias)

    def cancel(self, body: bytes, at: ApplyContext) -> int:
        """Applies a command that cancels a delayed batch. Returns 1 if it was still pending, else 0."""
        if not self.take(body):
            return 0
        self.note_outcome(body, 0, at.level)
        return 1

    def shorten(self, body: bytes, at: ApplyContext) -> int:
        """Applies a command that replaces a batch with a part of it (`encode_shorten`). Returns 1, or 0 if the batch
        is gone or has been shortened meanwhile.
        """
        if len(body) < _SHORTEN.size:
            raise BadRequest("malformed delayed batch")
        key, count_before = _SHORTEN.unpack_from(body)
        batch = body[_SHORTEN.size :]
        if not 0 < _count_in(batch) < count_before:
            raise BadRequest("malformed delayed batch")
        if key not in self.notifying or self._counts[key] != count_before:
            return 0
        self._forget_content(key, self.sizes[key])
        self.bytes += len(batch) - self.sizes[key]
        self.sizes[key] = len(batch)
        self._fresh[key] = batch
        self._note_content(key, batch)
        self._counts[key] = _count_in(batch)
        return 1

    def is_current(self, key: bytes, batch: bytes) -> bool:
        """Whether ``batch``, which was read under ``key``, has not been shortened since."""
        return key not in self._counts or self._counts[key] == _count_in(batch)

    def note_outcome(self, key: bytes, first_seq: int, level: int) -> None:
        """Remembers that a batch was published from ``first_seq`` on, or cancelled if that is 0."""
        if level < DELAY_OUTCOMES_SINCE:
            return
        self._ordinal += 1
        self.outcomes[key] = first_seq
        self.outcomes.move_to_end(key)  # a client may use a key again
        self._fresh[key + _OF_OUTCOME] = _OUTCOME.pack(self._ordinal, first_seq)
        if len(self.outcomes) > OUTCOMES_MAX:
            self._fresh[self.outcomes.popitem(last=False)[0] + _OF_OUTCOME] = None

    def take(self, key: bytes) -> bool:
        size = self.sizes.pop(key, None)
        if size is None:
            return False
        self.bytes -= size
        self._forget_content(key, size)
        self._fresh[key] = None
        if self.delays.pop(key, None) is not None:
            self._fresh[key + _OF_DELAY] = None
        return True

    def keys_after(self, after: bytes) -> Iterator[bytes]:
        """The keys of the pending batches that follow ``after``, earliest first."""
        assert isinstance(self.sizes, SortedDict)
        keys: Iterator[bytes] = self.sizes.irange(after, inclusive=(False, True))
        return keys

    def due(self, now_ns: int, but: Container[bytes] = ()) -> list[bytes]:
        """The keys of due batches, earliest first, except those in ``but``. Bounded by `DUE_AT_ONCE`, `DUE_BYTES`."""
        found, size = list[bytes](), 0
        for key in self.keys_after(b""):
            if len(found) >= DUE_AT_ONCE or KEY.unpack(key)[0] > now_ns:
                break
            if key not in but:
                size += self.sizes[key]
                if found and size > DUE_BYTES:
                    break
                found.append(key)
        return found

    def fresh(self, key: bytes) -> bytes | None:
        """The pending batch under ``key`` if no checkpoint has it yet, or else None. The others are in the store."""
        return self._fresh.get(key)

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changes, self._fresh = self._fresh, {}
        return changes

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        self.sizes = SortedDict({key: len(batch) for key, batch in _with_suffix(rows, b"")})
        self.delays = {key: _DELAY.unpack(row)[0] for key, row in _with_suffix(rows, _OF_DELAY)}
        self.bytes = sum(self.sizes.values())
        for key, batch in _with_suffix(rows, b""):
            self._note_content(key, batch)
        outcomes = sorted((*_OUTCOME.unpack(row), key) for key, row in _with_suffix(rows, _OF_OUTCOME))
        self.outcomes = OrderedDict((key, first_seq) for _, first_seq, key in outcomes)
        self._ordinal = outcomes[-1][0] if outcomes else 0


def _with_suffix(rows: Mapping[bytes, bytes], suffix: bytes) -> Iterator[tuple[bytes, bytes]]:
    return ((key[: KEY.size], row) for key, row in rows.items() if key[KEY.size :] == suffix)


def _count_in(batch: bytes) -> int:
    """The number of messages in ``batch``, or 0 if it is malformed."""
    skimmed = skim_batch(batch, 0, len(batch))
    if skimmed is None:
        return 0
    return sum(count for _, count, _, _ in skimmed[2])


def messages_delayed_by(kind: int, body: bytes) -> int:
    """The number of messages that a command delays, which is 0 for a command of any other kind."""
    if kind == KIND_KEYED_DELAY and len(body) >= KEYED_DELAY_HEAD.size:
        _, _, kind, body = _decode_keyed(body)
    if kind == KIND_DELAY_FOR:
        return _count_in(body[_DELAY.size + KEY.size :])
    if kind == KIND_DELAY:
        return _count_in(body[KEY.size :])
    return 0


def encode_shorten(key: bytes, *, before: bytes, after: bytes) -> bytes:
    """The body of a command that replaces the batch ``before``, which waits under ``key``, with ``after``."""
    return _SHORTEN.pack(key, _count_in(before)) + after


def encode_delay(due_ns: int, id: int, batch: bytes) -> bytes:
    """The body of a command that delays ``batch``. Its ``id`` is unique, and chosen by the client."""
    return KEY.pack(due_ns, id) + batch


def encode_delay_for(delay_ns: int, due_ns: int, id: int, batch: bytes) -> bytes:
    """The body of a command that delays ``batch`` by ``delay_ns``, which makes it due at ``due_ns``."""
    return _DELAY.pack(delay_ns) + encode_delay(due_ns, id, batch)


def encode_keyed(idempotency_key: bytes, body: bytes, *, has_duration: bool, alias: bytes | None = None) -> bytes:
    """Adds ``idempotency_key`` and ``alias`` to ``body``, which is from `encode_delay`, or with a duration
    `encode_delay_for`.
    """
    flags = 0
    if has_duration:
        flags |= HAS_DURATION
    if alias is not None:
        flags |= HAS_ALIAS
    return KEYED_DELAY_HEAD.pack(idempotency_key, flags) + (alias or b"") + body


class _KeyedDelay(NamedTuple):
    """The parts of a command from `encode_keyed`. ``kind`` and ``body`` are those of the command without the key."""

    idempotency_key: bytes
    alias: bytes | None
    kind: int
    body: bytes


def _decode_keyed(body: bytes) -> _KeyedDelay:
    idempotency_key, flags = KEYED_DELAY_HEAD.unpack_from(body)
    start = KEYED_DELAY_HEAD.size
    alias = None
    if flags & HAS_ALIAS:
        alias = body[start : start + ALIAS_BYTES]
        start += ALIAS_BYTES
    kind = KIND_DELAY_FOR if flags & HAS_DURATION else KIND_DELAY
    return _KeyedDelay(idempotency_key, alias, kind, body[start:])
