"""The write-ahead log: small entries are safe in it, and none comes back that was replaced."""

from __future__ import annotations

import errno
import os
import random
import shutil
from functools import partial
from pathlib import Path

import pytest
from store.logs import LmdbBackend, applied, entry

from lanyinglog.errors import StorageFull, StoreError
from lanyinglog.store import layout, lmdb_store, wal
from lanyinglog.store.backup import peek
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.state import LogState
from lanyinglog.store.types import Entry, HardState, Writes
from lanyinglog.store.verify import verify

ALL = 1 << 40
SECTOR_BYTES = 512


@pytest.fixture
def backend(tmp_path: Path) -> LmdbBackend:
    return LmdbBackend(tmp_path / "log")


def append(*entries: Entry, commit: int = 0) -> Writes:
    return Writes(entries=list(entries), hard_state=HardState(1, "n1", commit))


def begun(backend: LmdbBackend) -> LmdbStore:
    store = backend.open()
    store.write(Writes(hard_state=HardState(1, "n1")))
    return store


def after_kill(backend: LmdbBackend, place: Path) -> LmdbBackend:
    """A copy for a new process, as if the node died now."""
    shutil.copytree(backend.directory, place)
    return LmdbBackend(place)


def test_a_small_write_costs_no_transaction_and_survives_a_kill(backend: LmdbBackend, tmp_path: Path) -> None:
    store = begun(backend)
    before = (backend.directory / layout.DATA_FILE).read_bytes()
    store.write(append(entry(1, 1)))
    store.write(append(entry(2, 1), entry(3, 1), commit=1))
    assert (backend.directory / layout.DATA_FILE).read_bytes() == before
    found = after_kill(backend, tmp_path / "copy").open()
    for each in (store, found):
        assert (each.bounds(), each.hard_state()) == ((1, 3), HardState(1, "n1", 1))
        assert each.entries(1, 9, bytes_max=ALL) == [entry(index, 1) for index in (1, 2, 3)]
        assert (each.entry(3), each.term(2)) == (entry(3, 1), 1)
        each.write(append(entry(4, 1)))
        each.write(append(entry(5, 1, b"x" * 50_000)))  # takes the others along
        assert each.entries(1, 9, bytes_max=ALL)[:4] == [entry(index, 1) for index in (1, 2, 3, 4)]
        each.close()
    assert peek(backend.directory)[1].last == 5


def test_a_vote_costs_no_transaction_and_is_never_forgotten(backend: LmdbBackend, tmp_path: Path) -> None:
    store = backend.open()
    before = (backend.directory / layout.DATA_FILE).read_bytes()
    votes = [HardState(1, "n1"), HardState(2), HardState(2, "n2"), HardState(7, "n3")]
    for term, vote in enumerate(votes):
        store.write(Writes(hard_state=vote))
        assert (backend.directory / layout.DATA_FILE).read_bytes() == before
        killed = after_kill(backend, tmp_path / str(term))
        assert peek(killed.directory)[1].hard == store.hard_state() == vote
        for _ in range(2):  # the first of these writes takes the vote along
            again = killed.open()
            assert again.hard_state() == vote
            again.close()
    store.write(Writes(entries=[entry(1, 7, b"x" * 50_000)]))
    assert (backend.directory / layout.DATA_FILE).read_bytes() != before
    store.fold()
    store.close()
    (backend.directory / layout.WAL_FILE).unlink()
    last = backend.open()
    assert (last.hard_state(), last.bounds()) == (votes[-1], (1, 1))
    last.close()


def test_a_power_cut_leaves_all_records_whose_sync_has_ended(backend: LmdbBackend, tmp_path: Path) -> None:
    rng = random.Random(7)
    store = begun(backend)
    file = backend.directory / layout.WAL_FILE
    written: list[Entry] = []
    for step in range(60):
        before = file.read_bytes()
        new = entry(len(written) + 1, 1, rng.randbytes(rng.choice((5, 900, 9_000))))
        store.write(append(new) if step % 25 != 24 else append(new, entry(new.index + 1, 1, b"x" * 20_000)))
        after = file.read_bytes()
        cut = after_kill(backend, tmp_path / "cut")
        sectors = range(0, len(after), SECTOR_BYTES)
        torn = b"".join(rng.choice((before, after))[at : at + SECTOR_BYTES] for at in sectors)
        (cut.directory / layout.WAL_FILE).write_bytes(torn)
        found = cut.open_to_read()
        kept = found.entries(1, 999, bytes_max=ALL)
        found.close()
        written = store.entries(1, 999, bytes_max=ALL)
        assert written[: len(kept)] == kept and len(kept) >= len(written) - 1, step
        shutil.rmtree(cut.directory)
    store.close()


def test_entries_that_were_replaced_never_return(backend: LmdbBackend, tmp_path: Path) -> None:
    store = begun(backend)
    for index in range(1, 6):
        store.write(append(entry(index, 1)))
    store.write(Writes(3, [], HardState(2, "n2")))
    assert store.bounds() == (1, 2)
    other = entry(3, 2, b"another leader's")
    for step, writes in enumerate([Writes(entries=[other]), Writes(4, [entry(4, 2)]), Writes(entries=[entry(5, 2)])]):
        store.write(writes)
        found = after_kill(backend, tmp_path / f"copy{step}").open_to_read()
        assert (
            found.entries(1, 9, bytes_max=ALL)
            == [entry(1, 1), entry(2, 1), other, entry(4, 2), entry(5, 2)][: 3 + step]
        )
        found.close()
    store.close()


def test_a_lost_record_before_others_is_damage_and_not_an_end(backend: LmdbBackend) -> None:
    store = begun(backend)
    for index in range(1, 4):
        store.write(append(entry(index, 1)))
    store.close()
    with (backend.directory / layout.WAL_FILE).open("r+b") as file:
        file.seek(wal.BLOCK_BYTES + 40)
        file.write(random.Random(1).randbytes(2 * SECTOR_BYTES))
    with pytest.raises(StoreError, match="has record 2, but not record 1"):
        backend.open()
    report = verify(backend.directory)
    assert report.counts == {"wal": 1}


@pytest.mark.parametrize("size", [5, 456, 457, 3_528, 3_529, 4_040, 4_041, 7_700, 15_816])
@pytest.mark.parametrize("is_last", [True, False])
def test_a_record_survives_damage_to_any_one_sector(size: int, is_last: bool) -> None:
    """The sizes are those at which a record fills a sector, reaches its parity, fills a block, and is the largest."""
    rng, stored, hard = random.Random(size), LogState(transaction=3), HardState(2, "n1", 0)
    file = bytearray(rng.randbytes(16 * wal.BLOCK_BYTES))
    ends = []

    def write(at: int, data: bytes) -> None:
        file[at : at + len(data)] = data
        ends.append(at + len(data))

    written = [entry(1, 2), entry(2, 2, rng.randbytes(size)), entry(3, 2)][: 2 if is_last else 3]
    log = wal.Wal(write, stored, at=0, number=0)
    assert all(log.append([each], hard, votes=each.index == 1) for each in written)
    for start in range(ends[0], ends[1], SECTOR_BYTES):
        sector, flipped = file[start : start + SECTOR_BYTES], rng.randrange(8 * SECTOR_BYTES)
        with_flip = (int.from_bytes(sector) ^ 1 << flipped).to_bytes(SECTOR_BYTES)
        for damage in (with_flip, bytes(SECTOR_BYTES), rng.randbytes(SECTOR_BYTES)):
            found = wal.read("log", bytes(file[:start] + damage + file[start + SECTOR_BYTES :]), stored)
            assert (list(found.entries.values()), found.state.hard, found.at) == (written, hard, ends[-1])
            assert set(found.rebuilt) <= {1} and not found.discarded_bytes


@pytest.mark.parametrize(
    ("record", "sectors", "last", "rebuilt", "is_discarded", "is_ok"),
    [(1, 1, 2, (1,), False, False), (2, 1, 2, (2,), False, True), (2, 2, 1, (), True, True)],
)
def test_what_recovery_repairs_or_discards_is_reported(
    backend: LmdbBackend, record: int, sectors: int, last: int, rebuilt: tuple, is_discarded: bool, is_ok: bool
) -> None:
    store = begun(backend)
    for index in (1, 2):
        store.write(append(entry(index, 1, b"x" * 2_000)))
    store.close()
    with (backend.directory / layout.WAL_FILE).open("r+b") as file:
        file.seek(record * wal.BLOCK_BYTES + SECTOR_BYTES)
        file.write(random.Random(1).randbytes(sectors * SECTOR_BYTES))
    assert verify(backend.directory).ok == is_ok
    again = backend.open()
    found = again.recovered_wal
    assert (again.bounds()[1], found.rebuilt, found.discarded_bytes > 0) == (last, rebuilt, is_discarded)
    again.close()
    assert verify(backend.directory).ok


def test_the_wal_of_a_killed_node_belongs_to_the_log(backend: LmdbBackend) -> None:
    store = begun(backend)
    store.write(append(entry(1, 1)))
    store.close()
    assert (verify(backend.directory).last, verify(backend.directory).entries) == (1, 1)
    file = backend.directory / layout.WAL_FILE
    for lose in (partial(os.truncate, file, wal.WAL_BYTES - 1), partial(os.truncate, file, 0), file.unlink):
        lose()
        with pytest.raises(StoreError, match="is missing or truncated"):
            backend.open()
        assert not verify(backend.directory).ok


def test_after_a_clean_end_the_data_file_is_the_whole_log(backend: LmdbBackend) -> None:
    store = begun(backend)
    store.write(append(entry(1, 1), commit=1))
    store.fold()
    store.close()
    (backend.directory / layout.WAL_FILE).unlink()
    again = backend.open()
    assert (again.entry(1), again.hard_state()) == (entry(1, 1), HardState(1, "n1", 1))
    again.close()


def test_a_full_wal_is_folded(backend: LmdbBackend) -> None:
    store = begun(backend)
    for index in range(1, wal.ENTRIES_MAX + 3):
        store.write(append(entry(index, 1)))
    assert len(store._unfolded) == 2, "the first record has no entry, but a vote"
    assert [one.index for one in store.entries(1, 9_999, bytes_max=ALL)] == list(range(1, wal.ENTRIES_MAX + 3))
    store.close()


def test_what_a_failed_sync_has_left_is_written_again_before_it_counts(
    backend: LmdbBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The record is in the system's memory, which believes after the failure that the disk has it."""

    def fail(_: int) -> None:
        raise OSError(errno.EIO, "the sync failed")

    store = begun(backend)
    with monkeypatch.context() as patched:
        patched.setattr(lmdb_store, "_sync", fail)
        with pytest.raises(OSError, match="the sync failed"):
            store.write(append(entry(1, 1)))
    store.close()
    again = backend.open_to_read()
    assert (again.bounds(), again._stored.last) == ((1, 1), 0)
    again.begin_wal()
    assert again._stored.last == 1, "it is in a transaction, which was synced"
    again.close()


def test_a_node_does_not_start_with_entries_that_it_can_not_make_durable(
    backend: LmdbBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some file systems need room to overwrite a file. On a full disk neither the wal nor a transaction can be
    written."""

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "no space left")

    store = begun(backend)
    store.write(append(entry(1, 1)))
    store.close()
    again = backend.open_to_read()
    with monkeypatch.context() as patched:
        patched.setattr(lmdb_store, "_sync", full)
        patched.setattr(os, "posix_fallocate", full)
        with pytest.raises(StorageFull):
            again.begin_wal()
    again.close()
    with_room = backend.open()
    assert with_room.entry(1) == entry(1, 1)
    with_room.close()


@pytest.mark.parametrize("used", [False, True])
def test_a_node_starts_on_a_full_disk(backend: LmdbBackend, monkeypatch: pytest.MonkeyPatch, used: bool) -> None:
    def full(*_: object) -> None:
        raise StorageFull("full")

    store = begun(backend)
    store.write(append(entry(1, 1)))
    if not used:
        store.fold()
    store.close()
    again = backend.open_to_read()
    with monkeypatch.context() as patched:
        patched.setattr(again, "_set_aside", full)
        again.begin_wal()
    again.write(append(entry(2, 1)))
    assert again.entries(1, 9, bytes_max=ALL) == [entry(1, 1), entry(2, 1)]
    again.close()
    assert peek(backend.directory)[1].last == 2


def test_the_wal_of_other_data_means_nothing(backend: LmdbBackend, tmp_path: Path) -> None:
    """Both have reached the same transaction, and their next entries have the same index."""
    stores = [begun(backend), begun(other := LmdbBackend(tmp_path / "other"))]
    for store, command in zip(stores, (b"one", b"another"), strict=True):
        store.write(applied([1]))
        store.write(append(entry(2, 1, command)))
        store.close()
    shutil.copy(other.directory / layout.WAL_FILE, backend.directory)
    found = backend.open_to_read()
    assert found.bounds() == (1, 1) or found.entry(2).command == b"another"
    found.close()


def test_a_new_log_begins_without_the_wal_of_an_old_one(backend: LmdbBackend) -> None:
    """Somebody has removed only the data file. The first transactions of all logs are equal, so marks don't help."""
    store = begun(backend)
    store.write(append(entry(1, 1)))
    store.close()
    (backend.directory / layout.DATA_FILE).unlink()
    for _ in range(2):  # the first of these lives is the first of the new log
        again = backend.open()
        assert (again.bounds(), again.hard_state()) == ((1, 0), HardState())
        again.close()


def test_without_space_for_a_wal_there_is_none(backend: LmdbBackend, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "no space left")

    store = backend.open_to_read()
    with monkeypatch.context() as patched:
        patched.setattr(os, "pwrite", full)
        store.begin_wal()
    store.write(append(entry(1, 1)))
    store.close()
    assert not (backend.directory / layout.WAL_FILE).exists() or peek(backend.directory)[1].last == 1


def test_a_wal_that_can_not_be_opened_on_a_full_disk_is_still_read(
    backend: LmdbBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "no space left")

    store = begun(backend)
    store.write(append(entry(1, 1)))
    store.close()
    again = backend.open_to_read()
    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        again.begin_wal()
    again.write(append(entry(2, 1)))
    assert again.entries(1, 9, bytes_max=ALL) == [entry(1, 1), entry(2, 1)]
    again.close()


def test_a_full_disk_refuses_a_small_write_and_a_broken_one_ends_the_store(
    backend: LmdbBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = begun(backend)
    for code, error, again in ((errno.ENOSPC, StorageFull, None), (errno.EIO, OSError, OSError)):

        def fail(*_: object, code: int = code) -> int:
            raise OSError(code, os.strerror(code))

        with monkeypatch.context() as patched:
            patched.setattr(os, "pwrite", fail)
            with pytest.raises(error):
                store.write(append(entry(store.bounds()[1] + 1, 1)))
        if again is None:
            store.write(append(entry(1, 1)))
        else:
            with pytest.raises(again):
                store.write(append(entry(2, 1)))
    assert store.bounds() == (1, 1)
    store.close()


def test_an_empty_write_shows_whether_the_disk_has_space_again(
    backend: LmdbBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full node makes one twice a second, and takes nothing new until it hears of room. Only a transaction looks."""

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "no space left")

    store = begun(backend)
    with monkeypatch.context() as patched:
        patched.setattr(os, "posix_fallocate", full)
        while store.has_capacity():
            store.write(append(entry(store.bounds()[1] + 1, 1, bytes(1 << 20))))
    store.write(Writes())
    assert store.has_capacity()
    store.close()


@pytest.mark.parametrize(("name", "words"), [(layout.DATA_FILE, "its data file"), (layout.WAL_FILE, "its wal")])
def test_a_small_write_to_a_deleted_file_fails(backend: LmdbBackend, name: str, words: str) -> None:
    """The system reports success for what nobody will ever find."""
    store = begun(backend)
    store.write(append(entry(1, 1)))
    (backend.directory / name).unlink()
    for _ in range(2):
        with pytest.raises(FileNotFoundError, match=f"{words} was deleted"):
            store.write(append(entry(2, 1)))
    store.close()
