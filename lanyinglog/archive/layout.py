"""The names and contents of an archive's objects.

Each era of each log has a *folder*, ``LOG-ID/ERA/``, because a restored log reuses indexes, and a new one may reuse a
name. Numbers have 20 digits, and times are in ns.

==============================  ========================================================================================
``entries/FIRST-LAST``          an `EntryRange`: committed entries (`store.entry_stream`)
``base/COMMIT-MADE/N.FILE``     part N of a `Base`: the next bytes of a node's ``wal`` or ``data.mdb`` (`hot_copy`)
``base/COMMIT-MADE/manifest``   the `Base` as JSON, which is written last
``confirmed/INDEX-TIME``        a `Confirmation`
``../skipped``                  exists while the log is left out on purpose
==============================  ========================================================================================

An object is a CRC32C, then `_HEAD`, and then a zstd frame. The checksum covers the name too, so a misplaced object
counts as damaged. Committed entries are the same on all nodes, so two archivers write only overlapping copies. The
nodes' files do differ, which is why a base's name has a time.
"""

from __future__ import annotations

import json
import struct
import time
from dataclasses import asdict, dataclass, fields
from typing import NamedTuple

import google_crc32c

from lanyinglog.archive.object_store import ArchiveRefused, ObjectStore
from lanyinglog.errors import UnsupportedVersion
from lanyinglog.format.compression import CODEC_ZSTD, compress, decompress
from lanyinglog.store.backup import DamagedBackup

OBJECT_BYTES = 8 << 20
"""An object ends with the entry or the part that reaches this size before compression."""
MANIFEST, SKIPPED = "manifest", "skipped"
NS = 10**9
AHEAD_NS = 30 * NS
"""A timestamp that is this much later than the time of its upload comes from a clock that has run ahead."""
_VERSION = 1
_HEAD = struct.Struct("<IIQ")  # the version, the size before compression, and the time of the upload


class NotRestorable(DamagedBackup):
    """The archive does not cover a time, or an object that it needs is missing or damaged."""

    advice = "archive info shows what can be restored"


class ObjectMissing(NotRestorable):
    """No object has that name."""


class ObjectUnreadable(NotRestorable):
    """The store has the object, and refuses it, as it does those in cold storage."""


class EntryRange(NamedTuple):
    first: int
    last: int

    @property
    def name(self) -> str:
        return f"entries/{self.first:020}-{self.last:020}"


class Confirmation(NamedTuple):
    """The leader has confirmed that no entry after ``commit`` was proposed before ``time``."""

    commit: int
    time: int

    @property
    def name(self) -> str:
        return f"confirmed/{self.commit:020}-{self.time:020}"


class BaseName(NamedTuple):
    commit: int
    made: int

    @property
    def name(self) -> str:
        return f"base/{self.commit:020}-{self.made:020}/"


@dataclass(frozen=True, slots=True)
class Base:
    """A copy of a node's files, whose last committed entry is one of ``commit`` to ``through``.

    ``timestamp`` and ``last_seq`` are those of entry ``through``. ``eras`` are those of the cluster's log ``main``,
    the oldest first. ``parts`` has the file of each part. ``logs`` has the `log_folder` of each log that the cluster
    had then, except ``main``.
    """

    log: str
    cluster: str
    eras: list[str]
    made: int
    commit: int
    through: int
    timestamp: int
    last_seq: int
    parts: list[str]
    logs: list[str]

    @property
    def key(self) -> BaseName:
        return BaseName(self.commit, self.made)

    @property
    def name(self) -> str:
        return self.key.name

    def part_name(self, number: int) -> str:
        return f"{self.name}{number:08}.{self.parts[number]}"

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, content: bytes) -> Base:
        values = json.loads(content)
        return cls(**{field.name: values[field.name] for field in fields(cls)})


def log_folder(log: str, id: str | None) -> str:
    """The folder that has all eras of a log. ``main`` has no id."""
    if id is None:
        return f"{log}/"
    return f"{log}-{id}/"


def write_object(store: ObjectStore, name: str, content: bytes = b"") -> None:
    body = _HEAD.pack(_VERSION, len(content), time.time_ns()) + compress(CODEC_ZSTD, content)
    body = _checksum(name, body) + body
    store.put(name, body)


def read_object(store: ObjectStore, name: str) -> tuple[bytes, int]:
    """Fetches and checks an object, and returns its content and the time of its upload. Raises `NotRestorable`."""
    return unpack_object(name, fetch_object(store, name))


def fetch_object(store: ObjectStore, name: str) -> bytes:
    try:
        stored = store.get(name)
    except ArchiveRefused as error:
        raise ObjectUnreadable(f"the object {name} can't be read: {error.message}") from error
    if stored is None:
        raise ObjectMissing(f"the object {name} is missing, and may just have been pruned")
    return stored


def unpack_object(name: str, stored: bytes) -> tuple[bytes, int]:
    if len(stored) < 4 + _HEAD.size or stored[:4] != _checksum(name, stored[4:]):
        raise NotRestorable(f"the object {name} is damaged: it fails its CRC32C")
    version, size, uploaded = _HEAD.unpack_from(stored, 4)
    if version != _VERSION:
        raise UnsupportedVersion(f"the object {name} is of version {version}, and this program reads {_VERSION}")
    return decompress(CODEC_ZSTD, stored[4 + _HEAD.size :], size), uploaded


def _checksum(name: str, body: bytes) -> bytes:
    return struct.pack("<I", google_crc32c.extend(google_crc32c.value(name.encode()), body))
