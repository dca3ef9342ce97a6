"""docs/storage.md names what lies in a data directory, and nothing else."""

import itertools
import re
from pathlib import Path

from lanyinglog.log import applier
from lanyinglog.node.lost_files import LOST_WAL_FILE
from lanyinglog.node.markers import DIVERGED_PREFIX, REMOVED_FILE
from lanyinglog.store import layout
from lanyinglog.store.index_files import INDEX_DIRECTORY
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import BLOCK_ENTRIES

PAGE = (Path(__file__).parents[2] / "docs" / "storage.md").read_text()
WORDS = " ".join(PAGE.split())


def column(heading: str) -> set[str]:
    """The names in the first column of the first table below ``heading``."""
    lines = PAGE.split(f"{heading}\n", 1)[1].splitlines()
    start = next(place for place, line in enumerate(lines) if line.startswith("|"))
    table = itertools.takewhile(lambda line: line.startswith("|"), lines[start + 2 :])
    return {name for line in table for name in re.findall(r"`([^`]+)`", line.split("|")[1])}


def test_the_databases_are_those_of_the_layout() -> None:
    assert column("## Databases") == {name.decode() for name in layout.DATABASES}


def test_the_files_are_those_of_a_directory(tmp_path: Path) -> None:
    store = LmdbStore.open(tmp_path / "main", node="n1")
    store.begin_wal()
    found = {file.name for file in (tmp_path / "main").iterdir()}
    store.close()
    found |= {REMOVED_FILE, LOST_WAL_FILE}
    found.add(f"{DIVERGED_PREFIX}ENTRY-SEQ")
    assert column("## Files") == found | {layout.ERASURE_FILE, f"{layout.NEW_DIRECTORY}/", f"{INDEX_DIRECTORY}/"}


def test_numbers_are_those_of_the_code() -> None:
    assert f"storage format {layout.FORMAT_VERSION}" in WORDS
    assert f"blocks of {BLOCK_ENTRIES} entries" in WORDS
    assert f"at most {applier.CHECKPOINT_ENTRIES} entries or {applier.CHECKPOINT_BYTES >> 20} MiB old" in WORDS


def test_the_kinds_of_problems_are_those_of_verify() -> None:
    from lanyinglog.store import verify

    documented = column("## Verifying a data directory")
    told = re.search(r"``kind`` is ([\w, ]+) or (\w+)", " ".join((verify.Problem.__doc__ or "").split()))
    assert told is not None and documented == {*told[1].split(", "), told[2]}
