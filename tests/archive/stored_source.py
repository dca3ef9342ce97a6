"""A log in a real store, which a test writes entry by entry at times of its choice, in the place of a `LogSource`."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import trio

from lanyinglog.archive.layout import NS
from lanyinglog.archive.log_archiver import ArchiveContext, LogArchiver
from lanyinglog.archive.object_store import DirectoryStore
from lanyinglog.client.backup import BackupSource
from lanyinglog.errors import Unavailable
from lanyinglog.format.archive_report import Schedule
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_PURGE, encode_entry, parse_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.purge import Purge
from lanyinglog.store.entry_stream import pack_entries
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Entry, HardState, Writes, entry_crc
from lanyinglog.wire.backup import BackupPart, EntriesEnd


class ClockedStore(DirectoryStore):
    """It has the test's clock. Like all times of these tests, that is in seconds."""

    now = 1

    def put(self, name: str, content: bytes) -> None:
        super().put(name, content)
        os.utime(self._root / name, (self.now, self.now))


class StoredSource:
    def __init__(self, directory: Path, archive: ClockedStore, eras: list[str]) -> None:
        self.store, self.archive, self.eras = LmdbStore.open(directory, node="n1", cluster="c"), archive, eras
        self.first, self.commit, self.timestamp, self.last_seq, self.has_leader = 1, 0, 0, 0, True
        self.clock_error_s = 0
        self.append(encode_entry(archive.now * NS, [(KIND_LEVEL, encode_level(13, "0.1.0"))]))

    def append(self, command: bytes, *, commits: bool = True) -> None:
        index = self.commit + 1
        if commits:
            self.commit, self.timestamp = index, parse_entry(command).timestamp or self.timestamp
        entry = Entry(index, 1, command, entry_crc(index, 1, command))
        replaced = index if self.store.bounds()[1] >= index else None
        self.store.write(Writes(replaced, [entry], HardState(1, None, self.commit)))

    def publish(self, at: int, count: int = 1) -> None:
        self.last_seq += count
        batch = encode_batch(os.urandom(16), 1, [encode_in_parts("orders", [b"%d" % at] * count)])
        self.append(encode_entry(at * NS, [(KIND_BATCH, batch)]))

    def purge(self, at: int, *, commits: bool = True) -> None:
        self.append(encode_entry(at * NS, [(KIND_PURGE, Purge("orders", at).encode())]), commits=commits)

    def archiver(self, context: ArchiveContext) -> LogArchiver:
        return LogArchiver(context, self, name="main", id=None, cluster="c", eras=self.eras)

    def run_once(self, at: int, *, base: bool = False) -> ArchiveContext:
        self.archive.now = at
        context = ArchiveContext(self.archive, Schedule(5, 0.5 if base else 1e9, None), patience_s=0)
        trio.run(lambda: self.archiver(context).run(once=True))
        return context

    async def extent(self, node=None, through: int = 0) -> EntriesEnd:
        state = self.first, self.commit, self.timestamp, self.last_seq
        return EntriesEnd(None, self.eras[-1], through, *state, (self.archive.now + self.clock_error_s) * NS)

    async def confirm(self):
        if not self.has_leader:
            raise Unavailable("no leader")
        return await self.extent(), SimpleNamespace(cluster="c")

    async def read(self, *, era, after, commit, bytes_max):
        entries = self.store.entries(after + 1, self.commit, bytes_max=bytes_max)
        return await self.extent(through=after + len(entries)), pack_entries(entries)

    async def choose(self) -> BackupSource:
        return BackupSource("n1", None, self.commit, True)

    async def copy(self, node, take) -> None:
        for part in list(self.store.hot_copy()):
            await take(BackupPart(*part))
