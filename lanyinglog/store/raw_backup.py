"""Raw backups: the files that a node of a later release has streamed, which this release can't replay.

A backup job must go on working when the nodes are upgraded. So it keeps the files with their SHA-256, and leaves the
rest of `backup.finish` to a release that knows them. Every later release must therefore read a `RawManifest`.
"""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from pathlib import Path

from lanyinglog.format.routes import MAIN
from lanyinglog.store.backup import MANIFEST_FILE, RAW_VERSION, DamagedBackup, Write, sync_and_digest, write_manifest
from lanyinglog.store.hot_copy import PART_BYTES
from lanyinglog.store.layout import DATA_FILE, OWNER_FILE, WAL_FILE


@dataclass(frozen=True, slots=True)
class RawManifest:
    """The description of a raw backup. Its fields mean what those of `backup.Manifest` mean, so a finished backup can
    be read as a raw one.
    """

    log: str
    node: str
    commit: int
    bytes: int
    sha256: str
    made: str
    wal_sha256: str | None = None
    version: int = RAW_VERSION


def seal(directory: Path, *, log: str, node: str, commit: int, made: str) -> RawManifest:
    """Makes the copy in ``directory`` a raw backup."""
    data, wal = directory / DATA_FILE, directory / WAL_FILE
    for extra in set(directory.iterdir()) - {data, wal}:
        extra.unlink()
    wal_sha256 = sync_and_digest(wal) if wal.exists() else None
    manifest = RawManifest(log, node, commit, data.stat().st_size, sync_and_digest(data), made, wal_sha256)
    write_manifest(directory, asdict(manifest))
    return manifest


def is_raw(backup: Path) -> bool:
    """Whether any log of ``backup`` is raw. During an upgrade, only some may be."""
    if (backup / MAIN / OWNER_FILE).exists():  # a node's data directory, in which someone keeps backups
        return False
    for file in (backup / MANIFEST_FILE, *backup.glob(f"*/{MANIFEST_FILE}")):
        with suppress(DamagedBackup):
            if read_manifest(file.parent).version == RAW_VERSION:
                return True
    return False


def read_manifest(directory: Path) -> RawManifest:
    try:
        document = json.loads((directory / MANIFEST_FILE).read_bytes())
        known = {field.name: document[field.name] for field in fields(RawManifest) if field.name in document}
        return RawManifest(**known)
    except (OSError, ValueError, TypeError) as error:
        raise DamagedBackup(f"{directory / MANIFEST_FILE} is missing or damaged: {error}") from error


def copy(directory: Path, manifest: RawManifest, write: Write) -> int:
    """Passes the files of a raw backup to ``write``, as the node streamed them, checks their SHA-256, and returns the
    commit index.
    """
    for name, expected in ((WAL_FILE, manifest.wal_sha256), (DATA_FILE, manifest.sha256)):
        if expected is None:
            continue
        digest = hashlib.sha256()
        with suppress(FileNotFoundError), (directory / name).open("rb") as file:
            while part := file.read(PART_BYTES):
                digest.update(part)
                write(name, part)
        if digest.hexdigest() != expected:
            raise DamagedBackup(f"{directory} is damaged: {name} is missing, or fails its SHA-256")
    return manifest.commit
