"""A log can be copied while it is used, and becomes another cluster's log with nothing but committed entries."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from store.logs import MAP_BYTES, applied, entries, entry
from support.log_backup import back_up
from support.prerequisites import needs

from lanyinglog.errors import ConfigError, StoreError
from lanyinglog.store import backup
from lanyinglog.store.layout import Identity
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import HardState, Writes

NOTHING = {"first_seq": 1, "last_seq": 0, "last_timestamp": 0, "topics": 0, "producers": 0}
COMMITTED, ALL = 5, 9


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """A log with five entries that are known to be committed, and four more."""
    store = LmdbStore.open(tmp_path / "log", node="n1", cluster="old", map_bytes=MAP_BYTES)
    store.write(applied([1] * COMMITTED))
    store.write(Writes(entries=entries(COMMITTED + 1, ALL, term=2), hard_state=HardState(2, "n3", COMMITTED)))
    store.close()
    return tmp_path / "log"


def _take(source: Path, target: Path, *, committed: int = 0) -> backup.Manifest:
    return back_up(source, target, committed=committed, made="now", content=lambda *_: NOTHING)


@pytest.mark.parametrize(
    ("committed", "kept"),
    [(0, COMMITTED), (COMMITTED + 1, COMMITTED + 1), (ALL + 100, ALL)],
    ids=["by what is stored", "by what the node says", "no more than there is"],
)
def test_a_restored_log_ends_where_it_is_known_to_be_committed(
    source: Path, tmp_path: Path, committed: int, kept: int
) -> None:
    manifest = _take(source, tmp_path / "b", committed=committed)
    assert (manifest.commit, manifest.left_out) == (kept, ALL - kept)
    backup.copy_data(tmp_path / "b", backup.read_manifest(tmp_path / "b"), tmp_path / "new")
    backup.adopt(tmp_path / "new", Identity("main", "n2", "new"), commit=kept, term=9, commands=[b"era", b"members"])
    store = LmdbStore.open(tmp_path / "new", node="n2", cluster="new", map_bytes=MAP_BYTES, create=False)
    try:
        assert store.bounds() == (1, kept + 2)
        assert store.entry(kept + 1) == entry(kept + 1, 9, b"era")
        assert store.entry(kept + 2) == entry(kept + 2, 9, b"members")
        assert store.hard_state() == HardState(9, None, kept + 2)
        assert store.applied() == COMMITTED
        assert store.entries(1, kept, bytes_max=1 << 20) == [*entries(1, 5), *entries(6, kept, term=2)]
        store.write(Writes(entries=entries(kept + 3, kept + 4, term=10), hard_state=HardState(10, "n2", kept + 2)))
    finally:
        store.close()


_HOLDER = """
import sys
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import HardState, Writes
store = LmdbStore.open(sys.argv[1], node="n1", cluster="old", map_bytes=1 << 28, create=False)
print("open", flush=True)
term = 10
while sys.stdin.read(1):
    term += 1
    store.write(Writes(hard_state=HardState(term, None, 5)))
    print(term, flush=True)
"""


def test_a_log_is_copied_while_its_node_writes(source: Path, tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", _HOLDER, str(source)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdin is not None and holder.stdout is not None
        assert holder.stdout.readline() == b"open\n"
        for number in range(3):
            holder.stdin.write(b".")
            holder.stdin.flush()
            told = int(holder.stdout.readline())
            assert _take(source, tmp_path / f"b{number}").term == told
        holder.stdin.close()


@needs("root")  # to make files of somebody else
def test_root_leaves_no_file_that_the_node_can_not_open(source: Path, tmp_path: Path) -> None:
    """A restored log has no lock file until its node starts."""
    lock = source / "lock.mdb"
    lock.unlink()
    os.chown(source / "data.mdb", 65_534, 65_534)
    _take(source, tmp_path / "b")
    assert lock.stat().st_uid == 65_534


def test_a_failure_leaves_nothing_behind(source: Path, tmp_path: Path) -> None:
    def fail(*_: object) -> dict[str, int]:
        raise StoreError("it means nothing")

    with pytest.raises(StoreError, match="means nothing"):
        back_up(source, tmp_path / "b", committed=0, made="now", content=fail)
    assert [one.name for one in tmp_path.iterdir()] == ["log"]


def test_a_target_with_something_in_it_is_refused(source: Path, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="not empty"):
        _take(source, source)


def test_two_commands_with_one_target_do_not_spoil_each_others_work(tmp_path: Path) -> None:
    """The second one once cleared away what the first had made, which then said that all was well."""
    with backup.made_whole(tmp_path / "b") as aside:
        (aside / "first").touch()
        with pytest.raises(StoreError, match="another command"), backup.made_whole(tmp_path / "b"):
            pass
    assert [one.name for one in tmp_path.rglob("*")] == ["b", "first"]


def test_what_a_killed_command_left_is_cleared_away(tmp_path: Path) -> None:
    (tmp_path / f"b{backup.PARTIAL}" / "n1").mkdir(parents=True)
    with backup.made_whole(tmp_path / "b") as aside:
        assert not list(aside.iterdir())
    assert list(tmp_path.iterdir()) == [tmp_path / "b"]


def test_a_directory_that_is_there_is_filled_and_not_replaced(tmp_path: Path) -> None:
    """A volume and a link can't be replaced, and whoever stands in a directory would lose it."""
    (tmp_path / "disk" / "lost+found").mkdir(parents=True)
    (tmp_path / "disk" / backup.PARTIAL).mkdir()  # a killed command left it
    (tmp_path / "link").symlink_to("disk")
    with backup.made_whole(tmp_path / "link") as aside:
        (aside / "main").mkdir()
        with pytest.raises(StoreError, match="another command"), backup.made_whole(tmp_path / "link"):
            pass
    assert {one.name for one in (tmp_path / "disk").iterdir()} == {"lost+found", "main"}
    with pytest.raises(ConfigError, match="not empty"), backup.made_whole(tmp_path / "link"):
        pass
