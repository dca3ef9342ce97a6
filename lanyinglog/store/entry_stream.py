"""Consecutive entries as one string of bytes, as a node sends them to an archiver, and as the archive keeps them.

Each has its index, term, CRC32C and size (little-endian: 8, 8, 4 and 4 bytes), and then its command.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator

from lanyinglog.store.types import Entry, entry_crc

_HEAD = struct.Struct("<QQII")


def pack_entries(entries: Iterable[Entry]) -> bytes:
    parts: list[bytes] = []
    for entry in entries:
        parts += _HEAD.pack(entry.index, entry.term, entry.crc, len(entry.command)), entry.command
    return b"".join(parts)


def unpack_entries(packed: bytes, first: int) -> Iterator[Entry]:
    """Yields the entries in ``packed``, which must begin at index ``first``. Raises `ValueError` at one that is
    damaged.
    """
    at, expected = 0, first
    while at < len(packed):
        if at + _HEAD.size > len(packed):
            raise ValueError(f"entry {expected} is cut off")
        index, term, crc, size = _HEAD.unpack_from(packed, at)
        at += _HEAD.size + size
        command = packed[at - size : at]
        if index != expected or crc != entry_crc(index, term, command):
            raise ValueError(f"entry {expected} fails its CRC32C")
        yield Entry(index, term, command, crc)
        expected += 1
