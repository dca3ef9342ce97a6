"""Reads ``main`` beyond the cut of an extraction, for the logs that were removed before an archiver had all of them."""

from __future__ import annotations

from contextlib import suppress

from lanyinglog.archive.catalog import Folder
from lanyinglog.errors import ProtocolError
from lanyinglog.format import codec
from lanyinglog.machine.commands import KIND_LOGS, parse_entry

OBJECTS_MAX, BYTES_MAX = 2_000, 64 << 20
"""How far it reads: three hours of a quiet log. The cost of an extraction must not grow with all that came after."""


def removed_logs(folder: Folder, index: int) -> set[str]:
    """The names of the logs that were removed after entry ``index``."""
    removed: set[str] = set()
    uploads: set[int] = set()
    size = 0
    for entry, uploaded in folder.entries_after(index):
        if len(uploads) >= OBJECTS_MAX or size >= BYTES_MAX:
            break
        uploads.add(uploaded)
        size += len(entry.command)
        with suppress(ProtocolError, TypeError, ValueError):  # the state machine refuses such a command too
            for kind, body, _ in parse_entry(entry.command).commands:
                if kind != KIND_LOGS:
                    continue
                values = codec.unpack(body)
                if values[:1] == ["remove"]:
                    removed.add(values[1])
    return removed
