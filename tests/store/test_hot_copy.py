"""A copy of a log is of one moment, whatever its node does meanwhile, and pins pages no longer than it runs."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lmdb
import pytest
from store.logs import LmdbBackend, applied, entry
from support.log_backup import back_up, back_up_from
from support.prerequisites import needs

from lanyinglog.errors import StorageFull, StoreError
from lanyinglog.store import backup, external_readers, hot_copy, layout, meta_pages
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.reserve import GROWTH_BYTES
from lanyinglog.store.types import Writes
from lanyinglog.store.verify import verify

NOTHING = {"first_seq": 1, "last_seq": 0, "last_timestamp": 0, "topics": 0, "producers": 0}
LARGE = entry(3, command=b"3" * (2 << 20))

_NODE = """
import os, sys
from store.logs import LmdbBackend, entry
from lanyinglog.store.types import Writes
store = LmdbBackend(sys.argv[1]).open()
print(flush=True)
for line in sys.stdin:
    for _ in range(4):  # enough for freed pages to be reused
        last = store.bounds()[1]
        cut = last if line == "replace\\n" else None
        store.write(Writes(truncate_from=cut, entries=[entry(cut or last + 1, command=os.urandom(3 << 20))]))
    print(store._env.readers().replace("\\n", " "), flush=True)
"""


class Node:
    """Another process that has the log open."""

    def __init__(self, directory: Path, process: subprocess.Popen[str]) -> None:
        self.directory, self._process = directory, process

    def write(self, how: str) -> str:
        """Has it ``replace`` its last entry, or ``grow``. Returns its reader table."""
        assert self._process.stdin is not None and self._process.stdout is not None
        print(how, file=self._process.stdin, flush=True)
        return self._process.stdout.readline()


def _filled(directory: Path) -> LmdbStore:
    store = LmdbBackend(directory).open()
    store.write(applied([1, 1]))
    store.write(Writes(entries=[LARGE]))
    return store


@pytest.fixture
def store(tmp_path: Path) -> Iterator[LmdbStore]:
    opened = _filled(tmp_path / "log")
    yield opened
    opened.close()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    _filled(tmp_path / "log").close()
    command = [sys.executable, "-c", _NODE, str(tmp_path / "log")]
    environ = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environ) as process:
        assert process.stdout is not None and process.stdout.readline() == "\n"
        yield Node(tmp_path / "log", process)


def _take(source: Path, target: Path) -> backup.Manifest:
    return back_up(source, target, committed=9, made="now", content=lambda *_: NOTHING)


def _write_during_the_copy(monkeypatch: pytest.MonkeyPatch, node: Node) -> None:
    real = hot_copy.parts

    def parts(*arguments: Any) -> Iterator[hot_copy.Part]:
        for number, part in enumerate(real(*arguments)):
            if number == 0:
                node.write("replace")
            yield part

    monkeypatch.setattr(hot_copy, "parts", parts)


def _entry_in(copy: Path, index: int) -> object:
    opened = LmdbBackend(copy).open_to_read()
    try:
        return opened.entry(index)
    finally:
        opened.close()


# --------------------------------------------------------------------------------------------------- inside the node
def test_a_copy_has_the_log_of_its_beginning(store: LmdbStore, tmp_path: Path) -> None:
    store.write(Writes(entries=[entry(4)]))  # only in the wal

    def copy(write: backup.Write) -> int:
        for name, part in store.hot_copy():
            assert len(part) <= hot_copy.PART_BYTES
            write(name, part)
            store.write(Writes(truncate_from=3, entries=[entry(3, command=os.urandom(1 << 20))]))
        return 4

    back_up_from(copy, tmp_path / "b", source="n1", made="now", content=lambda *_: NOTHING)
    assert [_entry_in(tmp_path / "b", index) for index in (3, 4)] == [LARGE, entry(4)]


def test_a_copy_that_was_closed_pins_no_pages(store: LmdbStore) -> None:
    def growth() -> int:
        before = store.bytes_used()
        for _ in range(8):
            store.write(Writes(truncate_from=3, entries=[entry(3, command=bytes(1 << 20))]))
        return store.bytes_used() - before

    copy = store.hot_copy()
    next(copy)
    assert growth() >= 8 << 20
    copy.close()
    assert growth() < 2 << 20


def test_a_disk_with_free_space_is_not_called_full_during_a_copy(store: LmdbStore) -> None:
    """No page is reused then, so a transaction grows the file by more than its entries."""
    copy = store.hot_copy()
    next(copy)
    before = store.bytes_used()
    while store.bytes_used() < before + 2 * GROWTH_BYTES:
        store.write(Writes(entries=[entry(store.bounds()[1] + 1, command=bytes(20_000))]))
        assert store.has_capacity()
    copy.close()


def test_a_copy_gives_way_when_the_disk_becomes_full(store: LmdbStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "no space left")

    copy = store.hot_copy()
    next(copy)
    monkeypatch.setattr(os, "posix_fallocate", full)
    while store.has_capacity():
        store.write(Writes(truncate_from=3, entries=[entry(3, command=bytes(1 << 20))]))
    with pytest.raises(StorageFull, match="during the copy"):
        list(copy)
    assert list(store.hot_copy()), "a node that is full already can be backed up"


def test_half_a_write_of_a_meta_page_is_not_copied(store: LmdbStore, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = (Path(store.directory) / layout.DATA_FILE).read_bytes()[: 2 * store._page_bytes]
    torn = [whole[:144] + bytes(8) + whole[152:]] * 2  # without the number of its transaction
    real = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, *at: torn.pop() if torn and fd == store._data else real(fd, *at))
    assert next(part for name, part in store.hot_copy() if name == layout.DATA_FILE) == whole
    assert not torn


# ---------------------------------------------------------------------------------------------------- from outside
def test_a_node_that_overwrites_entries_does_not_spoil_a_backup(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _write_during_the_copy(monkeypatch, node)
    _take(node.directory, tmp_path / "b")
    assert _entry_in(tmp_path / "b", 3) == LARGE


def test_a_log_that_outgrows_the_readers_map_is_read(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    real, growths = lmdb.open, [node.write] * 3

    def open_then_grow(*arguments: Any, **named: Any) -> lmdb.Environment:
        env = real(*arguments, **named)
        while growths:
            growths.pop()("grow")
        return env

    monkeypatch.setattr(external_readers, "_GROWTH_BYTES", 0)
    monkeypatch.setattr(lmdb, "open", open_then_grow)
    assert backup.peek(node.directory)[1].last == 15


def test_pages_that_change_under_their_check_are_not_called_damaged(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    real, writes = meta_pages._newest_freed, [node.write]

    def late(*arguments: int) -> int | None:
        while writes:
            writes.pop()("replace")
        return real(*arguments)

    monkeypatch.setattr(meta_pages, "_newest_freed", late)
    assert backup.peek(node.directory)[1].last == 3


def test_read_access_is_enough_until_the_node_writes(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)
    assert _take(node.directory, tmp_path / "quiet").commit == 3
    _write_during_the_copy(monkeypatch, node)
    with pytest.raises(backup.SourceChanged, match=r"lock\.mdb is read-only for this user"):
        _take(node.directory, tmp_path / "busy")
    assert not list(tmp_path.glob("busy*"))


_TWIN = """
import fcntl, sys
with open(sys.argv[1], "r+b") as table:
    fcntl.lockf(table, fcntl.LOCK_EX, 1, int(sys.argv[2]))
    print(flush=True)
    sys.stdin.read()
"""


def test_a_process_with_the_same_pid_in_another_container_is_no_obstacle(node: Node, tmp_path: Path) -> None:
    """LMDB locks the byte of the reader table whose offset is the reader's pid."""
    command = [sys.executable, "-c", _TWIN, str(node.directory / layout.LOCK_FILE), str(os.getpid())]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as twin:
        assert twin.stdout is not None and twin.stdout.readline()
        assert _take(node.directory, tmp_path / "b").commit == 3


def test_a_frozen_backup_loses_its_pin_and_says_so(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    children: list[subprocess.Popen[bytes]] = []
    real = subprocess.Popen
    monkeypatch.setattr(subprocess, "Popen", lambda *a, **k: children.append(real(*a, **k)) or children[-1])
    with external_readers.pinned(str(node.directory), idle_s_max=0.01) as renew:
        assert children[0].wait() == 0
        assert f" {children[0].pid} " not in node.write("replace")
        with pytest.raises(StoreError, match="made no progress"):
            renew()


def test_a_check_that_was_killed_finds_no_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _filled(tmp_path).close()
    real = subprocess.Popen
    dying = [sys.executable, "-c", f"import os; os.kill(os.getpid(), {signal.SIGKILL:d})"]
    monkeypatch.setattr(subprocess, "Popen", lambda _, **named: real(dying, **named))
    with pytest.raises(StoreError, match=r"was not checked.*SIGKILL"):
        verify(tmp_path)


@needs("mdb_dump")
def test_the_documented_mdb_dump_is_a_reader_that_the_node_knows(node: Node) -> None:
    page = (Path(__file__).parents[2] / "docs" / "storage.md").read_text()
    recipe = "mdb_dump " + page.partition("`mdb_dump ")[2].partition("`")[0]
    command = [word.replace("DATA/main", str(node.directory)) for word in recipe.split()]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as dump:
        assert dump.stdout is not None and dump.stdout.read(1)
        assert f" {dump.pid} " in node.write("replace")
        dump.stdout.read()
    assert dump.returncode == 0
