"""The binary format of a Raft entry and its commands, and the feature level that each kind of command needs.

An entry holds the commands that arrived while the disk was busy. It begins with the engine's own command type, so the
stored entry is exactly the engine's command, and nothing is copied to add or strip a wrapper. Little-endian::

    0   1   0, the engine's "regular" command
    1   1   version, 1
    2   2   number of commands
    4   4   0, reserved
    8   8   timestamp of the entry's first message, ns (hybrid logical clock, given by the leader)
    16  ..  commands: u8 kind, three zero bytes, u32 length, bytes

Commands are in arrival order. Batches have kind 1, or 6 if they have preconditions (`transaction`). Kind 24 is a
batch whose precondition is its idempotency key, or its alias, or the alias and then the key. Kinds 18 and 19 change
MQTT sessions, and may have a batch too (`mqtt.commands`). Kind 21 stands for a batch that its conditions refused
(`refusals`). Every other kind belongs to a part of the state (`state_machine.PARTS`). A membership change has an entry
of its own: it takes effect as soon as it is in a node's log, and can be detected there without parsing.

A new leader's no-op is the single byte 1.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

import msgspec

from lanyinglog.format import levels
from lanyinglog.format.batch import ALIAS_BYTES, IDEMPOTENCY_KEY_BYTES, SkimmedBatch, skim_batch

NO_OP = b"\x01"
KIND_BATCH = 1
KIND_SETTINGS = 2
KIND_TRIM = 3
KIND_MEMBERS = 4
KIND_PURGE = 5
KIND_TRANSACTION = 6
KIND_SETTLEMENT = 7
KIND_GROUP = 8
KIND_LEVEL = 9
KIND_ERA = 10
KIND_ACCESS = 13
KIND_DELAY = 14
KIND_CANCEL = 15
KIND_DELAY_FOR = 16
KIND_UPKEEP = 17
KIND_MQTT_UPDATE = 18
KIND_MQTT_DUTY = 19
KIND_LOGS = 20
KIND_REFUSAL = 21
KIND_AUDIT = 22
KIND_SHORTEN_DELAYED = 23
KIND_KEYED_BATCH = 24
KIND_KEYED_DELAY = 25
KIND_ABORT = 27
KIND_RULE = 28
KIND_WATERMARK = 29
KIND_COMPACT = 30
KIND_SWEEP = 31
MQTT_KINDS = (KIND_MQTT_UPDATE, KIND_MQTT_DUTY)
_JOINED_KINDS = (KIND_TRANSACTION, KIND_KEYED_BATCH, *MQTT_KINDS)
SINCE = {
    KIND_BATCH: levels.LEVEL_MIN,
    KIND_SETTINGS: levels.LEVEL_MIN,
    KIND_TRIM: levels.LEVEL_MIN,
    KIND_MEMBERS: levels.LEVEL_MIN,
    KIND_PURGE: levels.LEVEL_MIN,
    KIND_LEVEL: levels.LEVEL_MIN,
    KIND_ERA: 3,
    KIND_TRANSACTION: 4,
    KIND_SETTLEMENT: 4,
    KIND_GROUP: 4,
    KIND_ACCESS: 4,
    KIND_DELAY: 4,
    KIND_CANCEL: 4,
    KIND_DELAY_FOR: 9,
    KIND_UPKEEP: 9,
    KIND_MQTT_UPDATE: levels.MQTT_SINCE,
    KIND_MQTT_DUTY: levels.MQTT_SINCE,
    KIND_LOGS: levels.LOGS_SINCE,
    KIND_REFUSAL: levels.CONDITIONS_SINCE,
    KIND_AUDIT: 14,
    KIND_ABORT: levels.RECEIPTS_SINCE,
    KIND_RULE: levels.RULES_SINCE,
    KIND_WATERMARK: levels.RULES_SINCE,
    KIND_COMPACT: levels.COMPACTION_SINCE,
    KIND_SWEEP: levels.DELETIONS_SINCE,
    KIND_SHORTEN_DELAYED: 17,
    KIND_KEYED_BATCH: levels.KEYS_SINCE,
    KIND_KEYED_DELAY: levels.KEYS_SINCE,
}
"""The feature level that each kind of command needs. A new kind needs a new level."""
_HEAD = struct.Struct("<BBHIQ")
_COMMAND = struct.Struct("<BxxxI")
_PRECONDITIONS_SIZE = struct.Struct("<I")
KEYED_DELAY_HEAD = struct.Struct(f">{IDEMPOTENCY_KEY_BYTES}sB")
"""An idempotency key, and the flags below. An alias may follow, and then the command that delays the batch."""
HAS_DURATION = 1
HAS_ALIAS = 2
HEAD_BYTES = _HEAD.size
COMMAND_HEAD_BYTES = _COMMAND.size
COMMANDS_MAX = 0xFFFF


Command = tuple[int, bytes, SkimmedBatch | None]
"""The kind and body of a command, and its batch. Kind 1 is only a batch: its body is empty here, and its batch is None
if it is malformed. The body of kinds 6, 18, 19 and 24 is what precedes their batch. A plain tuple, because every
node builds one per batch.
"""


class EntryView(msgspec.Struct, frozen=True):
    """An entry's parts; a no-op has no commands and timestamp 0."""

    timestamp: int
    commands: tuple[Command, ...]

    @property
    def messages(self) -> int:
        """How many messages it has if none is refused."""
        return sum(run[1] for _, _, batch in self.commands if batch is not None for run in batch[2])


def encode_entry(timestamp: int, commands: Sequence[tuple[int, bytes]]) -> bytes:
    """Encodes an entry of ``commands`` (1 to COMMANDS_MAX), each a kind and a body. Its first message gets
    ``timestamp`` (ns), unless a later one was already assigned.
    """
    assert 1 <= len(commands) <= COMMANDS_MAX
    parts = [_HEAD.pack(0, 1, len(commands), 0, timestamp)]
    for kind, body in commands:
        parts += (_COMMAND.pack(kind, len(body)), body)
    return b"".join(parts)


def parse_entry(command: bytes) -> EntryView:
    """Parses an entry. A malformed entry has no commands, on all nodes alike.

    This must stay the only parser of entries. If two parsers disagreed, a command that one of them missed would be a
    lost message or a duplicate timestamp.
    """
    if len(command) < HEAD_BYTES:
        return _EMPTY
    engine_type, version, count, reserved, timestamp = _HEAD.unpack_from(command)
    if engine_type != 0 or version != 1 or reserved != 0:
        return _EMPTY
    commands: list[Command] = []
    at, stop = HEAD_BYTES, len(command)
    for _ in range(count):
        if at + COMMAND_HEAD_BYTES > stop:
            return _EMPTY
        kind, length = _COMMAND.unpack_from(command, at)
        start = at + COMMAND_HEAD_BYTES
        at = start + length
        if at > stop:
            return _EMPTY
        if kind == KIND_BATCH:
            commands.append((kind, b"", skim_batch(command, start, at)))
        elif kind in _JOINED_KINDS:
            commands.append((kind, *_split(command, start, at)))
        else:
            commands.append((kind, command[start:at], None))
    return EntryView(timestamp, tuple(commands)) if at == stop else _EMPTY


def batch_of(kind: int, body: bytes) -> SkimmedBatch | None:
    """The batch of a command that is not in an entry yet, as `parse_entry` will find it. Offsets count in ``body``."""
    if kind == KIND_BATCH:
        return skim_batch(body, 0, len(body))
    if kind in _JOINED_KINDS:
        return _split(body, 0, len(body))[1]
    return None


def batch_command(batch: bytes, idempotency_key: bytes | None, alias: bytes | None = None) -> tuple[int, bytes]:
    """The kind and body of the command that stores ``batch``."""
    if idempotency_key is None and alias is None:
        return KIND_BATCH, batch
    return KIND_KEYED_BATCH, join_transaction((alias or b"") + (idempotency_key or b""), batch)


def key_and_alias(preconditions: bytes) -> tuple[bytes | None, bytes | None]:
    """The idempotency key and the alias in the preconditions of a `batch_command`. Neither if they are malformed."""
    if len(preconditions) == IDEMPOTENCY_KEY_BYTES:
        return preconditions, None
    if len(preconditions) in (ALIAS_BYTES, ALIAS_BYTES + IDEMPOTENCY_KEY_BYTES):
        return preconditions[ALIAS_BYTES:] or None, preconditions[:ALIAS_BYTES]
    return None, None


def key_and_alias_of(kind: int, body: bytes) -> tuple[bytes | None, bytes | None]:
    """The idempotency key and the alias of a command that is not in an entry yet."""
    if kind == KIND_KEYED_BATCH:
        return key_and_alias(_split(body, 0, len(body))[0])
    if kind != KIND_KEYED_DELAY:
        return None, None
    key, flags = KEYED_DELAY_HEAD.unpack_from(body)
    if flags & HAS_ALIAS:
        return key, body[KEYED_DELAY_HEAD.size : KEYED_DELAY_HEAD.size + ALIAS_BYTES]
    return key, None


def join_transaction(preconditions: bytes, batch: bytes) -> bytes:
    """The body of a batch with preconditions (`transaction`)."""
    return b"".join((_PRECONDITIONS_SIZE.pack(len(preconditions)), preconditions, batch))


def _split(command: bytes, start: int, stop: int) -> tuple[bytes, SkimmedBatch | None]:
    """Splits the bytes from ``start`` to ``stop`` into the preconditions and the batch that `join_transaction` has
    joined.
    """
    if start + _PRECONDITIONS_SIZE.size > stop:
        return b"", None
    preconditions_at = start + _PRECONDITIONS_SIZE.size
    batch_at = preconditions_at + _PRECONDITIONS_SIZE.unpack_from(command, start)[0]
    return command[preconditions_at:batch_at], skim_batch(command, batch_at, stop) if batch_at < stop else None


_EMPTY = EntryView(0, ())
