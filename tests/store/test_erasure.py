"""A pass of the eraser leaves no deleted byte in the files, and changes no other, whatever runs or fails beside it."""

from __future__ import annotations

import errno
import os
import random
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from store.logs import LmdbBackend, entry
from support.log_backup import back_up

from lanyinglog.errors import StorageFull, StoreError
from lanyinglog.store import backup, erasure, layout, lmdb_store
from lanyinglog.store.erasure import ErasureNeed
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.pages import PageFile
from lanyinglog.store.types import Checkpoint, Entry, EntryRecord, HardState, SnapshotHead, Stage, Trim, Writes
from lanyinglog.store.verify import verify

SIZES = (40, 40, 300, 1_500, 2_500, 4_000, 9_000, 40_000)
"""On a leaf, on one overflow page, on several, and too large for the WAL."""


class MarkedLog:
    """A store whose every value repeats a number of its own, so that the files show which values they have."""

    def __init__(self, directory: Path, seed: int = 0) -> None:
        self.directory, self.store = directory, LmdbBackend(directory).open()
        self.rng, self._number = random.Random(seed), 0
        self.entries: dict[int, Entry] = {}
        self.rows: dict[bytes, bytes] = {}

    def value(self, size: int) -> bytes:
        self._number += 1
        # Twice, because LMDB copies up to 7 bytes of a gap with a page, and two such pieces can spell any number.
        return b"<%07d-%07d>" % (self._number, self._number) * (size // 17)

    def append(self, count: int, sizes: tuple[int, ...] = SIZES) -> None:
        first = self.store.bounds()[1] + 1
        new = [entry(index, 1, self.value(self.rng.choice(sizes))) for index in range(first, first + count)]
        self.store.write(Writes(entries=new, hard_state=HardState(1, "n1", first - 1)))
        self.entries |= {one.index: one for one in new}

    def checkpoint(self, rows: int = 0) -> None:
        last = self.store.bounds()[1]
        records = [EntryRecord(index, 1, 0, 0) for index in range(self.store.applied() + 1, last + 1)]
        keys = [b"row-%04d" % self.rng.randrange(600) for _ in range(rows)]
        changes = {key: self.value(self.rng.choice(SIZES[:6])) if self.rng.random() < 0.7 else None for key in keys}
        self.store.write(Writes(checkpoint=Checkpoint(last, records, changes)))
        self.rows = {key: row for key, row in (self.rows | changes).items() if row is not None}

    def trim(self, count: int) -> None:
        first, last = self.store.bounds()
        if (first := min(first + count, self.store.applied(), last - 1)) >= self.store.bounds()[0]:
            self.store.write(Writes(trim=Trim(first, 0, 0)))
        self.entries = {index: one for index, one in self.entries.items() if index >= first}

    def truncate(self) -> None:
        self.store.write(Writes(truncate_from=self.store.applied() + 1))
        self.entries = {index: one for index, one in self.entries.items() if index <= self.store.applied()}

    def change(self) -> None:
        self.rng.choice(
            [
                lambda: self.append(1),
                lambda: self.append(self.rng.randrange(1, 40)),
                lambda: self.append(150, SIZES[:3]),
                lambda: self.checkpoint(self.rng.choice((0, 5, 200))),
                lambda: self.trim(self.rng.choice((1, 20, 100))),
            ]
        )()

    def erase(self, between: Callable[[], object] = lambda: None) -> int:
        """Makes a pass, and returns the number of its steps."""
        steps = 0
        for need in self.store.erase():
            assert need is not ErasureNeed.READER_END
            self.checkpoint() if need is ErasureNeed.TRANSACTION else between()
            steps += 1
        return steps

    def deleted(self) -> set[int]:
        kept = (*(one.command for one in self.entries.values()), *self.rows.values())
        return set(range(1, self._number + 1)) - {int(one[1:8]) for one in kept}

    def in_files(self) -> set[int]:
        files = (self.directory / name for name in (layout.DATA_FILE, layout.WAL_FILE, layout.ERASURE_FILE))
        found = (set(re.findall(rb"<(\d{7})-\1>", one.read_bytes())) for one in files if one.exists())
        return {int(number) for numbers in found for number in numbers}

    def check_whole(self, store: LmdbStore | None = None) -> None:
        store = store or self.store
        assert store.entries(*store.bounds(), bytes_max=1 << 40) == list(self.entries.values())
        assert store.rows() == sorted(self.rows.items())


@pytest.fixture
def log(tmp_path: Path) -> Iterator[MarkedLog]:
    """A log that has deleted values of every size."""
    log = MarkedLog(tmp_path / "log")
    for _ in range(3):
        log.append(60)
        log.append(1, (300,))
        log.checkpoint(rows=200)
    log.trim(150)
    yield log
    log.store.close()


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(erasure, "STEP_READS_MAX", 64)
    monkeypatch.setattr(erasure, "STEP_WRITES_MAX", 32)


def test_deleted_values_leave_the_files_and_later_writes_do_not_bring_them_back(log: MarkedLog) -> None:
    deleted = log.deleted()
    assert len(deleted & log.in_files()) > 100
    log.erase()
    assert not deleted & log.in_files()
    for _ in range(3):  # these pages are mostly gap, and are made in the buffers that had the deleted values
        log.append(100, (2_100,))
        log.checkpoint(rows=300)
    assert not deleted & log.in_files()
    log.check_whole()
    log.store.close()
    assert verify(log.directory).ok


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("seed", [1])
def test_each_pass_erases_all_that_was_deleted_before_it_while_writes_go_on(tmp_path: Path, seed: int) -> None:
    log = MarkedLog(tmp_path / "log", seed)
    for round_ in range(5):
        for _ in range(20):
            log.change()
        if round_ == 3:
            log.truncate()
        deleted = log.deleted()
        log.erase(between=lambda: log.rng.random() < 0.3 and log.change())
        assert not deleted & log.in_files()
        log.check_whole()
    log.store.close()


def test_a_later_pass_reads_little_of_a_long_log(log: MarkedLog, monkeypatch: pytest.MonkeyPatch) -> None:
    log.append(3_000, (1_000,))
    log.checkpoint()
    log.trim(1_500)
    read, pages = PageFile.read, []
    monkeypatch.setattr(PageFile, "read", lambda file, at, count=1: pages.append(at) or read(file, at, count))
    log.erase()
    first = len(pages)
    log.trim(10)
    log.erase()
    assert len(pages) - first < first / 3
    assert not log.deleted() & log.in_files()


def test_a_pass_waits_for_a_backup_and_spares_its_pages(log: MarkedLog, tmp_path: Path) -> None:
    parts = log.store.hot_copy()
    copied = [next(parts) for _ in range(5)]  # the wal, and the meta pages
    entries, rows = dict(log.entries), dict(log.rows)
    log.checkpoint(rows=300)
    log.trim(20)
    steps = log.store.erase()
    while next(steps) is not ErasureNeed.READER_END:
        log.checkpoint()
    assert next(steps) is ErasureNeed.READER_END
    (tmp_path / "copy").mkdir()
    for name, part in (*copied, *parts):
        with (tmp_path / "copy" / name).open("ab") as file:
            file.write(part)
    assert ErasureNeed.READER_END not in list(steps)
    assert not log.deleted() & log.in_files()
    log.entries, log.rows = entries, rows
    copy = LmdbBackend(tmp_path / "copy").open()
    log.check_whole(copy)
    copy.close()


def test_a_backup_has_neither_deleted_values_nor_the_keys_of_deleted_rows(log: MarkedLog, tmp_path: Path) -> None:
    keys = [b"user-%04d" % number for number in range(400)]
    gone = [key for key in keys if log.rng.random() < 0.3]
    for changes in ({key: log.value(300) for key in keys}, dict.fromkeys(gone)):
        log.store.write(Writes(checkpoint=Checkpoint(log.store.applied(), rows=changes)))
        log.rows = {key: row for key, row in (log.rows | changes).items() if row is not None}
    summary = dict.fromkeys(("first_seq", "last_seq", "last_timestamp", "topics", "producers"), 0)
    log.store.close()
    back_up(log.directory, tmp_path / "backup", committed=0, made="", content=lambda *_: summary)
    log.directory = tmp_path / "backup"
    assert sorted(one.name for one in log.directory.iterdir()) == [backup.MANIFEST_FILE, layout.DATA_FILE]
    assert not log.deleted() & log.in_files()
    assert not set(gone) & set(re.findall(rb"user-\d{4}", (log.directory / layout.DATA_FILE).read_bytes()))
    assert verify(log.directory).ok
    log.store = LmdbBackend(log.directory).open()
    log.check_whole()


def test_a_power_cut_that_destroys_the_pages_being_written_loses_nothing(
    log: MarkedLog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log.append(1, (300,))  # which is only in the wal
    overwrite, cuts = log.store._eraser._overwrite, []

    def cut(pages: list[tuple[int, bytes]]) -> None:
        cuts.append(shutil.copytree(log.directory, tmp_path / f"cut-{len(cuts)}"))
        with (cuts[-1] / layout.DATA_FILE).open("r+b") as file:
            for number, content in pages:
                file.seek(number * len(content))
                file.write(b"\xa5" * len(content))
        overwrite(pages)

    monkeypatch.setattr(log.store._eraser, "_overwrite", cut)
    log.erase()
    assert len(cuts) > 3
    for directory in cuts:
        store = LmdbBackend(directory).open()
        log.check_whole(store)
        store.close()


def test_copies_of_pages_are_not_written_back_after_a_later_transaction(log: MarkedLog) -> None:
    steps, copies = log.store.erase(), log.directory / layout.ERASURE_FILE
    while not copies.exists() or copies.stat().st_size < 20_000:
        next(steps)
    steps.close()
    log.trim(1_000)
    for _ in range(4):
        log.append(60)
        log.checkpoint(rows=300)
    log.store.close()
    log.store = LmdbBackend(log.directory).open()
    log.check_whole()


def test_what_a_crashed_transaction_wrote_after_the_last_page_is_erased(log: MarkedLog) -> None:
    used = log.store.bytes_used()
    log.store.close()
    with (log.directory / layout.DATA_FILE).open("r+b") as file:
        file.seek(used + (1 << 20))
        file.write(log.value(5_000))
    log.store = LmdbBackend(log.directory).open()
    log.erase()
    assert not log.deleted() & log.in_files()


def test_the_rows_of_an_abandoned_snapshot_go_when_a_trim_passes_it(log: MarkedLog) -> None:
    head = SnapshotHead(log.store.bounds()[0] + 5, 0, 0, rows=2)
    log.store.write(Writes(stage=Stage(head, [(b"key", log.value(300))], restart=True)))
    log.trim(6)
    log.erase()
    assert not log.deleted() & log.in_files()
    log.store.close()
    assert verify(log.directory).ok


def test_a_page_whose_gap_seems_to_cover_a_value_is_left_alone(log: MarkedLog) -> None:
    log.store.close()
    with (log.directory / layout.DATA_FILE).open("r+b") as data:
        file = PageFile(data.fileno())
        page = next(page for key, page in file.walk(file.root_of(layout.ROWS)) if key)
        os.pwrite(data.fileno(), (page.gap_end + 64).to_bytes(2, "little"), page.number * file.page_bytes + 14)
    log.store = LmdbBackend(log.directory).open()
    with pytest.raises(StoreError, match=f"page {page.number} of the data file is damaged"):
        log.erase()
    log.check_whole()


@pytest.mark.parametrize(("code", "raised"), [(errno.ENOSPC, StorageFull), (errno.EIO, OSError)])
def test_a_full_disk_ends_the_pass_and_a_failed_sync_ends_the_store(
    log: MarkedLog, monkeypatch: pytest.MonkeyPatch, code: int, raised: type[Exception]
) -> None:
    def fail(descriptor: int) -> None:
        if descriptor == log.store._data:
            raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patch, pytest.raises(raised):
        patch.setattr(lmdb_store, "_sync", fail)
        log.erase()
    if raised is OSError:
        with pytest.raises(OSError, match="Input/output"):
            log.checkpoint()
    else:
        log.erase()
        assert not log.deleted() & log.in_files()
