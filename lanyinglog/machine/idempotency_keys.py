"""What a log keeps of an idempotency key, and the error for one that is reused.

A producer's id is the hash of a key and the batch's content, so the table of producers recognises an exact retry by
itself. The producer's row also has the key, by which the table finds the first batch when other content follows.
"""

from __future__ import annotations

from datetime import UTC, datetime
from hashlib import sha256

from lanyinglog.errors import KeyReused
from lanyinglog.format.owners import END_USER, key_and_user
from lanyinglog.format.results import Stored

KEPT_BYTES = 12
"""How much of a key's hash is kept. A new key collides with one of a million others once in 10**23 times."""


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
    return KeyReused(f"this idempotency key is already stored with other content, as {what}", hint=hint)
