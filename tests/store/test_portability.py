"""A store works without the calls that macOS, musl or some file systems lack, and uses those that they need."""

from __future__ import annotations

import errno
import fcntl
import os
import resource
import stat
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from store.logs import LmdbBackend, entry

from lanyinglog.errors import StoreError
from lanyinglog.process.open_files import allow_files
from lanyinglog.store import durability
from lanyinglog.store.reserve import GROWTH_BYTES, SpaceReserve
from lanyinglog.store.types import HardState, Writes

F_FULLFSYNC = 51
SMALL = Writes(entries=[entry(1)], hard_state=HardState(1, "n1", 1))
LARGE = Writes(entries=[entry(2, command=bytes(100_000))])


def _failing(code: int) -> Callable[..., None]:
    def fail(*_: object) -> None:
        raise OSError(code, os.strerror(code))

    return fail


def _as_on_macos(monkeypatch: pytest.MonkeyPatch, flush: Callable[[int], None]) -> None:
    real = fcntl.fcntl
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(
        fcntl, "fcntl", lambda fd, how, *rest: flush(fd) if how == F_FULLFSYNC else real(fd, how, *rest)
    )


def _survives_a_kill(backend: LmdbBackend) -> None:
    store = backend.open()
    store.write(SMALL)
    store.close()  # writes nothing, so the entry is only in the wal
    store = backend.open()
    store.write(LARGE)
    assert (store.entry(1), store.bounds(), store.has_capacity()) == (entry(1), (1, 2), True)
    store.close()


@pytest.mark.parametrize("name", ["posix_fadvise", "posix_fallocate", "fdatasync"])
def test_a_store_works_where_the_system_lacks_a_call(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, name)
    _survives_a_kill(LmdbBackend(tmp_path))


@pytest.mark.parametrize("code", [errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS])
@pytest.mark.parametrize("name", ["posix_fadvise", "posix_fallocate"])
def test_a_store_works_where_the_file_system_refuses_a_call(
    name: str, code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, name, _failing(code))
    _survives_a_kill(LmdbBackend(tmp_path))


def test_a_store_works_where_directories_can_not_be_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real, refuse = os.fsync, _failing(errno.EINVAL)
    monkeypatch.setattr(os, "fsync", lambda fd: refuse() if stat.S_ISDIR(os.fstat(fd).st_mode) else real(fd))
    _survives_a_kill(LmdbBackend(tmp_path / "new"))


def test_a_file_system_without_locks_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fcntl, "flock", _failing(errno.ENOLCK))
    with pytest.raises(StoreError, match=r"owner\.lock can't be locked"):
        LmdbBackend(tmp_path).open()


def test_growth_is_noticed_without_posix_fallocate(monkeypatch: pytest.MonkeyPatch) -> None:
    """That is when a store looks for killed readers, which would otherwise pin their pages for ever."""
    monkeypatch.delattr(os, "posix_fallocate")
    room = SpaceReserve(-1, limit=1 << 30)
    assert [room.set_aside(end) for end in (1, 2, 2 * GROWTH_BYTES)] == [True, False, True]


def test_every_write_flushes_the_drive_on_macos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flushed: list[int] = []
    _as_on_macos(monkeypatch, lambda fd: flushed.append(os.fstat(fd).st_ino))
    store = LmdbBackend(tmp_path).open()
    assert tmp_path.stat().st_ino in flushed
    for writes, name in ((SMALL, "wal"), (LARGE, "data.mdb")):
        flushed.clear()
        store.write(writes)
        assert flushed == [(tmp_path / name).stat().st_ino]
    store.close()


@pytest.mark.parametrize("writes", [SMALL, Writes()], ids=["wal", "transaction"])
def test_a_failed_flush_is_final(writes: Writes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = LmdbBackend(tmp_path).open()
    with monkeypatch.context() as patched:
        _as_on_macos(patched, _failing(errno.EIO))
        with pytest.raises(OSError, match="Input/output error"):
            store.write(writes)
    with pytest.raises(OSError, match="Input/output error"):
        store.write(writes)
    store.close()


def test_a_file_system_that_can_not_flush_gets_an_ordinary_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[int] = []
    _as_on_macos(monkeypatch, _failing(errno.ENOTSUP))
    monkeypatch.setattr(os, "fsync", synced.append)
    durability.sync_file(7)
    assert synced == [7]


def test_the_environment_does_not_choose_the_file_format(tmp_path: Path) -> None:
    program = "import sys; from lanyinglog.store.lmdb_store import LmdbStore as S; S.open(sys.argv[1], node='n1')"
    environ = {**os.environ, "LMDB_DEFAULT_LIB_VERSION": "1"}
    made = subprocess.run([sys.executable, "-c", program, str(tmp_path)], env=environ, capture_output=True, check=False)
    assert made.returncode == 0, made.stderr


def test_a_node_gets_as_many_files_as_macos_grants(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = [(256, resource.RLIM_INFINITY)]

    def set_limits(_: int, wanted: tuple[int, int]) -> None:
        if not 0 <= wanted[0] <= 10_240:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    allow_files()
    assert limits[-1] == (8_192, resource.RLIM_INFINITY)
