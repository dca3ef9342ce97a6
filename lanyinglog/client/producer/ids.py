"""The producer ids that are derived from a name, by which a log recognises a batch that is sent again.

Logs remember these ids, and a retry may come from another process or release. So no derivation may ever change.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import Self

from lanyinglog.format.batch import RunParts, encode_identity

PRODUCER_BYTES = 16


class WebKey(str):
    """The text of an idempotency key that the web port has got from ``owner``, which is empty for a backend.

    Release 0.11.1 derives its ids from the name ``former`` instead, which depends on the cluster's secret and the
    signing key. Its leaders know no aliases, and its edges send none. So a batch still has those ids as its own, and
    the ids of the text as its alias (`machine.idempotency_keys`).
    """

    former: str
    owner: str

    def __new__(cls, text: str, former: str, owner: str) -> Self:
        key = super().__new__(cls, text)
        key.former = former
        key.owner = owner
        return key


def once_id(name: str, identity: Sequence[RunParts]) -> bytes:
    """The producer of the single batch that has ``name`` and the messages ``identity``, which may be empty."""
    name_hash = sha256(name.encode()).digest()
    return sha256(name_hash + encode_identity(identity)).digest()[:PRODUCER_BYTES]


def key_id(name: str) -> bytes:
    """The hash of the idempotency key ``name``. It is the `once_id` of a batch whose content does not count."""
    return once_id(name, ())


def numbered_ids(key: WebKey) -> tuple[bytes, bytes]:
    """The producer and the alias of all batches that an HTTP client numbers itself under ``key``."""
    return numbered_id(key.former), numbered_id(key) * 2


def numbered_id(name: str) -> bytes:
    """The producer of all batches that an HTTP client numbers itself under ``name``."""
    return sha256(f"numbered\0{name}".encode()).digest()[:PRODUCER_BYTES]
