"""What a node tells its peers about the log that it keeps, so that a wrong directory or list of peers is noticed.

A cluster's name does not identify a log: most clusters have the default name, and one that is set up again keeps its
own. The random ids of the log's eras do (`machine.eras`).
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class LogIdentity:
    """What a node tells its peers about its log in a handshake."""

    eras: tuple[int, ...] = ()
    """The ids of the eras that the node has applied, the oldest first. An empty node has none."""
    era_term: int = 0
    """The part of its term that a restore or a takeover sets."""
    first_voters: int | None = None
    """The `voters_checksum` of its settings."""

    def __str__(self) -> str:
        return f"{self.eras[0]:08x}" if self.eras else "none"

    def is_foreign(self, other: LogIdentity) -> bool:
        """Whether the two logs began independently. A node that catches up may be at eras that the others no longer
        remember (`ERAS_MAX`), but it has their term.
        """
        is_same_restore = self.era_term == other.era_term != 0
        return bool(self.eras and other.eras) and set(self.eras).isdisjoint(other.eras) and not is_same_restore

    def is_confirmed(self, others: frozenset[str], connected: Mapping[str, LogIdentity]) -> bool:
        """Whether the ``others`` in this node's settings all list the same voters, and no further node has the log."""
        agreeing = {name for name, identity in connected.items() if identity.first_voters == self.first_voters}
        may_have_log = {name for name, identity in connected.items() if identity.eras}
        return may_have_log <= others <= agreeing


def voters_checksum(names: Iterable[str]) -> int:
    """A CRC32 of the sorted ``names``. It stands for them in the peer handshake, whose frames are too small for
    hundreds.
    """
    return zlib.crc32(" ".join(sorted(names)).encode())
