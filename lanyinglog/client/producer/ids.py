"""The producer ids that are derived from a name, by which a log recognises a batch that is sent again.

Logs remember these ids, and a retry may come from another process or release. So no derivation may ever change.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

from lanyinglog.format.batch import RunParts, encode_identity

PRODUCER_BYTES = 16


def once_id(name: str, identity: Sequence[RunParts]) -> bytes:
    """The producer of the single batch that has ``name`` and the messages ``identity``, which may be empty."""
    name_hash = sha256(name.encode()).digest()
    return sha256(name_hash + encode_identity(identity)).digest()[:PRODUCER_BYTES]


def key_id(name: str) -> bytes:
    """The hash of the idempotency key ``name``. It is the `once_id` of a batch whose content does not count."""
    return once_id(name, ())


def numbered_id(name: str) -> bytes:
    """The producer of all batches that an HTTP client numbers itself under ``name``."""
    return sha256(f"numbered\0{name}".encode()).digest()[:PRODUCER_BYTES]
