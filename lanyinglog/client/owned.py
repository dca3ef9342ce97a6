"""Lets a gateway publish for its users through one shared client, with each user as the owner (`format.owners`)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from lanyinglog.format.batch import parse_batch, with_owner

_OWNER = ContextVar("owner", default="")
current_owner = _OWNER.get


@contextmanager
def acting_as(owner: str) -> Iterator[None]:
    """Gives ``owner`` the batches that this task sends on their own: named and delayed ones. It needs full rights."""
    before = _OWNER.set(owner)
    try:
        yield
    finally:
        _OWNER.reset(before)


def owned(batch: bytes) -> bytes:
    """``batch`` with the owner of `acting_as`, if there is one."""
    return with_owner(parse_batch(batch), owner).encoded if (owner := current_owner()) else batch
