"""The frames of presence: those of a watcher, and those between the cluster's processes (`session.presence`)."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from enum import IntEnum
from typing import ClassVar

from lanyinglog.format import codec
from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import COUNT, TEXT, Value
from lanyinglog.wire.tables import Checksummed

GRACE_S = 10.0
"""How long a user without a subscription stays in a list."""
NAMES_MAX = 1_000
"""Above this many users, a watcher gets only their number."""
ROWS_MAX = 1_000
"""Of one frame between processes: at most 0.5 MiB."""
LINK_SUFFIX = "/presence"
"""Ends the name in the hello of a process's link to the relay, which takes none of the leader's connection slots."""
_FLAG = Value(bool)
_CHANGES = Value(list, 2, 2, items=Value(list, 0, NAMES_MAX, items=Value(str)))


class PresenceStep(IntEnum):
    """What a row says about its topic. Both directions use all five."""

    WATCH = 0
    """Send me its users."""
    UNWATCH = 1
    BEGIN = 2
    """The answer to `WATCH`: forget the users that I have sent before."""
    JOIN = 3
    LEAVE = 4


PresenceRow = tuple[int, str, str]
"""A `PresenceStep`, a topic or filter, and for the last two steps a user."""


def take_rows(queue: deque[PresenceRow]) -> list[PresenceRow]:
    """Removes the rows of one frame from the front of ``queue``."""
    return [queue.popleft() for _ in range(min(len(queue), ROWS_MAX))]


def _read_rows(body: bytes) -> list[PresenceRow]:
    rows = codec.unpack(body)
    if type(rows) is not list or any(type(row) is not list or list(map(type, row)) != [int, str, str] for row in rows):
        raise ValueError("its body is not a list of rows of step, topic and user")
    return [(step, topic, user) for step, topic, user in rows]


def _read_changes(body: bytes) -> tuple[list[str], list[str]]:
    changes = codec.unpack(body)
    if not _CHANGES.fits(changes):
        raise ValueError(f"its body must be {_CHANGES}")
    return changes[0], changes[1]


class WatchPresence(WireMessage, frozen=True):
    """Watches the users whose subscriptions cover ``filter``. `PresenceUpdate` frames follow until `Unsubscribe`."""

    KIND, NAME, FEATURE, FIELDS = 42, "watch_presence", "presence", {"filter": TEXT}
    filter: str


class PresenceUpdate(Checksummed, frozen=True):
    """Who has joined and who has left since the previous update of this watch, which began with nobody.

    With ``count_only`` it names nobody, and a later update makes up for that. Until a list is ``settled``, it may lack
    users who left before it began, and whose grace period has not ended.
    """

    KIND, NAME, FEATURE, HAS_BODY = 96, "presence_update", "presence", True
    BODY = Body("changes", codec.pack, _read_changes)
    FIELDS: ClassVar = {"count": COUNT, "count_only": _FLAG, "settled": _FLAG}
    changes: tuple[Sequence[str], Sequence[str]]
    count: int
    count_only: bool
    settled: bool


class PresenceReport(Checksummed, frozen=True):
    """Tells the relay of a process's users and watches. ``patience`` is the factor for the time that the process may be
    silent.
    """

    KIND, NAME, FEATURE, HAS_BODY = 43, "presence_report", "presence", True
    BODY = Body("rows", codec.pack, _read_rows)
    FIELDS: ClassVar = {"patience": Value(int, 1, 100)}
    rows: Sequence[PresenceRow]
    patience: int = 1


class PresenceRelayed(Checksummed, frozen=True):
    """Tells a process of the users and watches that the relay has for it."""

    KIND, NAME, FEATURE, HAS_BODY = 97, "presence_relayed", "presence", True
    BODY = Body("rows", codec.pack, _read_rows)
    rows: Sequence[PresenceRow]
