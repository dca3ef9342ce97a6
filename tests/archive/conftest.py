"""The archive and the logs of these tests."""

import time
from contextlib import ExitStack

import pytest
from archive.stored_source import ClockedStore, StoredSource

from lanyinglog.archive.layout import NS
from lanyinglog.store import backup


@pytest.fixture
def archive(tmp_path):
    return ClockedStore(tmp_path / "archive")


@pytest.fixture
def new_log(tmp_path, monkeypatch, archive):
    """Makes a log with the given eras. The wall clock is that of ``archive``."""
    monkeypatch.setattr(time, "time_ns", lambda: archive.now * NS)
    monkeypatch.setattr(backup, "check_copy", lambda *_, **__: None)  # it starts a process; `cli/` has it

    def new(*eras: str) -> StoredSource:
        source = StoredSource(tmp_path / eras[-1], archive, list(eras))
        stack.callback(source.store.close)
        return source

    with ExitStack() as stack:
        yield new
