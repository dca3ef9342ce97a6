"""Where the rows of users' tables (`format.tables`) lie among the rows of the state, and how they are counted.

They share the databases ``rows`` and ``base`` with the state machine, so snapshots, backups and `verify` need not tell
them apart. Their keys sort after all others, and loading the state stops there.

=======================  ===========================================================================================
key                      value, after its CRC
=======================  ===========================================================================================
``}`` table              rows u64, bytes u64; absent for an empty table
``}{``                   how many keys of the next kind there are u64, 0 u64; absent for none
``}{`` owner NUL table   the same as for a table, for the rows that this owner wrote last (`format.owners`)
``~`` table NUL key      seq u64, timestamp u64, lengths u32 (owner's << 20, plus headers'), owner, headers, value
=======================  ===========================================================================================

Only the store knows whether a put replaces a row, so it keeps the sizes. They depend on nothing but the rows, which
makes the base at one index the same on every node.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

SIZES_FROM = b"}"
OWNED_FROM = b"}{"
ROWS_FROM = b"~"
ROW_HEAD = struct.Struct("<QQI")
OWNER_SHIFT = 20
_SIZE = struct.Struct("<QQ")


class TableSize(NamedTuple):
    """The number and size of a table's rows. ``bytes`` counts keys, values, headers and owners, and `ROW_EXTRA_BYTES`
    for each row.
    """

    rows: int = 0
    bytes: int = 0

    def plus(self, rows: int, size: int) -> TableSize:
        return TableSize(self.rows + rows, self.bytes + size)


ROW_EXTRA_BYTES = 20
"""The seq, the timestamp, and the length of the headers."""


def encode_size(size: TableSize) -> bytes:
    return _SIZE.pack(*size)


def decode_size(row: bytes) -> TableSize:
    return TableSize(*_SIZE.unpack(row))


def owner_in(row: bytes | memoryview) -> bytes:
    """The owner of a stored row, which is empty for a backend."""
    return bytes(row[ROW_HEAD.size : ROW_HEAD.size + (ROW_HEAD.unpack_from(row)[2] >> OWNER_SHIFT)])


def size_key(table: str) -> bytes:
    return SIZES_FROM + table.encode()


def owned_key(owner: bytes, table: str = "") -> bytes:
    """The key of the size of what ``owner`` has in ``table``."""
    return OWNED_FROM + owner + b"\0" + table.encode()


def split_owned_key(key: bytes) -> tuple[str, str]:
    """The owner and the table in a key that `owned_key` has made."""
    owner, _, table = key.removeprefix(OWNED_FROM).decode().rpartition("\0")
    return owner, table


def key_prefix(table: str) -> bytes:
    """What the stored keys of the rows of ``table`` begin with."""
    return ROWS_FROM + table.encode() + b"\0"
