"""What a log keeps of an idempotency key, and the error for one that is reused.

A producer's id is the hash of a key and the batch's content, so the table of producers recognises an exact retry by
itself. The producer's row also has the key, by which the table finds the first batch when other content follows.

A batch may have a second such pair of a producer id and a key, its *alias*. It is a retry if the log knows either pair.
A new batch gets one row, under its alias, and that row remembers under which ids the batch was sent (`SentIds`). So
processes that derive the ids in different ways recognise each other's batches:

| sender | the batch's own ids | its alias |
|---|---|---|
| the web port | those that release 0.11.1 derives from the secret and the signing key | those of a client over TCP |
| a client with a dict or a set | those of the payload's bytes | those of the payload in sorted order |

A producer that numbers its batches has no key, so only the first half of its alias counts.
"""

from __future__ import annotations

import struct
from datetime import UTC, datetime
from hashlib import sha256
from typing import NamedTuple

from lanyinglog.errors import KeyReused
from lanyinglog.format.owners import END_USER, as_end_user, key_and_user
from lanyinglog.format.results import Stored

KEPT_BYTES = 12
"""How much of a key's hash is kept. A new key collides with one of a million others once in 10**23 times."""
_SENT_IDS = struct.Struct(f">{KEPT_BYTES}s{KEPT_BYTES}s")


class SentIds(NamedTuple):
    """What the row of an alias keeps of the batch's own ids."""

    producer: bytes
    """The first `KEPT_BYTES` of its producer id."""
    key: bytes
    """Its `scoped` idempotency key. Without a key, the producer id takes that place."""
    delayed_id: int = 0
    """The id of a delayed batch, which a retry under the alias could not derive."""

    def encode(self) -> bytes:
        packed = _SENT_IDS.pack(self.producer, self.key)
        if self.delayed_id:
            return packed + self.delayed_id.to_bytes(8)
        return packed

    @classmethod
    def decode(cls, packed: bytes) -> SentIds:
        producer, key = _SENT_IDS.unpack_from(packed)
        return cls(producer, key, int.from_bytes(packed[_SENT_IDS.size :]))


def split_alias(alias: bytes) -> tuple[bytes, bytes]:
    """The producer id and the key in ``alias``."""
    return alias[:16], alias[16:]


def kept_of(
    id: bytes, sender: str, key: bytes | None, alias: bytes | None, delayed_id: int = 0
) -> tuple[str, bytes | None, bytes]:
    """The sender, the key and the encoded `SentIds` that a new row keeps of a batch, for `Producers.accept`."""
    if alias is None:
        return sender, key, b""
    sent_ids = SentIds(id[:KEPT_BYTES], scoped(key or id, sender), delayed_id).encode()
    if key is None:
        return as_end_user(sender), None, sent_ids
    _, alias_key = split_alias(alias)
    return as_end_user(sender), alias_key, sent_ids


def scoped(key: bytes, sender: str) -> bytes:
    """What the log keeps of ``key``. Each end user has keys of their own, and all other senders share theirs."""
    if not sender.startswith(END_USER):
        return key[:KEPT_BYTES]
    _, user = key_and_user(sender.removeprefix(END_USER))
    return sha256(key + user.encode()).digest()[:KEPT_BYTES]


def reused(first: Stored) -> KeyReused:
    """The error for a batch whose key has the other batch ``first``."""
    if first.count:
        what = f"seq {first.first_seq}"
        hint = f"{first.first_seq}:{first.count}"
    else:  # a delayed batch has its due time in place of a seq
        what = f"a delayed message for {datetime.fromtimestamp(first.first_seq // 10**9, UTC):%Y-%m-%dT%H:%M:%SZ}"
        hint = None
    return KeyReused(
        f"the operation with this idempotency key is already stored, as {what}, but with other content", hint=hint
    )
