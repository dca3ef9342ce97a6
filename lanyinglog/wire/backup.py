"""Messages of a backup over the client port: one request, then the node's files in parts, then an end or an error.

An archiver reads committed entries in the same way.
"""

from __future__ import annotations

from typing import ClassVar, Self

from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import COUNT, TEXT, TEXT_OR_NULL, Fields, Value
from lanyinglog.wire.requests import DEFAULT_LOG
from lanyinglog.wire.tables import Checksummed

FILES = ("wal", "data.mdb")
"""The only file names that a part may carry, because the client creates files with them."""


class Backup(WireMessage, frozen=True):
    """Requests a copy of the node's log that includes all entries up to index ``commit``."""

    KIND, NAME, FEATURE = 23, "backup", "backup"
    FIELDS: ClassVar = {"log": TEXT, "commit": COUNT}
    commit: int = 0
    log: str = DEFAULT_LOG


class BackupPart(Checksummed, frozen=True):
    """The next bytes of ``file``. A CRC32C keeps network corruption from being mistaken for a damaged log."""

    KIND, NAME, FEATURE, HAS_BODY, BODY = 84, "backup_part", "backup", True, Body("content")
    FIELDS: ClassVar = {"file": TEXT}
    file: str
    content: bytes

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        if (file := fields.read(cls.FIELDS)["file"]) not in FILES:
            raise fields.fail(f"a log has no file {file!r}")
        return super().read(fields, body)


class BackupEnd(WireMessage, frozen=True):
    """Ends a backup whose parts total ``bytes``. Its entries are committed up to index ``commit``."""

    KIND, NAME, FEATURE = 85, "backup_end", "backup"
    FIELDS: ClassVar = {"commit": COUNT, "bytes": COUNT}
    commit: int
    bytes: int


class ReadEntries(WireMessage, frozen=True):
    """Requests the committed entries after index ``after``, until they reach ``bytes_max``, which may be 0.

    The node first waits a moment for entry ``commit``. With ``confirm`` only the leader answers.
    """

    KIND, NAME, FEATURE = 44, "read_entries", "entries"
    FIELDS: ClassVar = {"log": TEXT, "after": COUNT, "bytes_max": COUNT, "commit": COUNT, "confirm": Value(bool)}
    after: int = 0
    bytes_max: int = 0
    commit: int = 0
    confirm: bool = False
    log: str = DEFAULT_LOG


class EntriesPart(Checksummed, frozen=True):
    """The next bytes of the entries. An entry may span several parts."""

    KIND, NAME, FEATURE, HAS_BODY, BODY = 101, "entries_part", "entries", True, Body("content")
    FIELDS: ClassVar = {}
    content: bytes


class EntriesEnd(WireMessage, frozen=True):
    """Ends the entries, which went up to index ``through``. The node has those from ``first`` to ``commit``.

    ``timestamp`` and ``last_seq`` are the newest up to ``commit``. ``clock`` is when the request came, in ns. With
    ``confirm``, no entry after ``commit`` was proposed before that.
    """

    KIND, NAME, FEATURE = 102, "entries_end", "entries"
    FIELDS: ClassVar = {
        "log_id": TEXT_OR_NULL,
        "era": TEXT,
        **dict.fromkeys(("through", "first", "commit", "timestamp", "last_seq", "clock"), COUNT),
    }
    log_id: str | None
    era: str
    through: int
    first: int
    commit: int
    timestamp: int
    last_seq: int
    clock: int
