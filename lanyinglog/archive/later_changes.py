"""Reads a log beyond the cut of an extraction, for the changes that a restore would undo without anybody noticing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from lanyinglog.archive.catalog import Folder
from lanyinglog.errors import ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.batch import SkimmedRun
from lanyinglog.machine.audit import AuditedChange
from lanyinglog.machine.commands import KIND_AUDIT, KIND_LOGS, parse_entry
from lanyinglog.push.names import COMMANDS_TOPIC

OBJECTS_MAX, BYTES_MAX = 2_000, 64 << 20
"""How far it reads: three hours of a quiet log. The cost of an extraction must not grow with all that came after."""
_TAKING_AWAY = {
    "key_revoke": "key revoke",
    "key_remove": "key remove",
    "login_remove": "login remove",
    "owner_free": "key free",
    "topic_purge": "log purge",
}
"""The operations that revoke or erase, and their commands."""
_FORGET = b'"type":"forget"'
"""In the command with which a backend has a user forgotten. That leaves no audit record."""


@dataclass(slots=True)
class LaterChanges:
    """``undone`` counts revocations and erasures by their commands. ``read_until`` is the last timestamp that was read,
    or None if that was the log's end.
    """

    undone: Counter[str] = field(default_factory=Counter)
    removed_logs: set[str] = field(default_factory=set)
    read_until: int | None = None


def later_changes(folder: Folder, index: int, time: int) -> LaterChanges:
    """Those after entry ``index``, which is the state at ``time``."""
    found, uploads, size = LaterChanges(), set[int](), 0
    for entry, uploaded in folder.entries_after(index):
        if len(uploads) >= OBJECTS_MAX or size >= BYTES_MAX:
            found.read_until = time
            return found
        uploads.add(uploaded)
        index, size, time = entry.index, size + len(entry.command), parse_entry(entry.command).timestamp or time
        with suppress(ProtocolError, TypeError, ValueError):  # the state machine refuses such a command too
            _note(found, entry.command)
    found.read_until = time if index < folder.last_known() else None
    return found


def _note(found: LaterChanges, entry: bytes) -> None:
    for kind, body, batch in parse_entry(entry).commands:
        if batch is not None:
            found.undone.update(_forgettings(entry, batch[2]))
        elif kind == KIND_AUDIT and len(values := codec.unpack(body)) == len(AuditedChange._fields):
            found.undone.update(filter(None, [_TAKING_AWAY.get(AuditedChange(*values).operation)]))
        elif kind == KIND_LOGS and (values := codec.unpack(body))[:1] == ["remove"]:
            found.removed_logs.add(values[1])


def _forgettings(entry: bytes, runs: Sequence[SkimmedRun]) -> Iterator[str]:
    return ("user forget" for topic, _, start, stop in runs if topic == COMMANDS_TOPIC and _FORGET in entry[start:stop])
