"""Finds the traces of a log whose data file is gone, so that its node does not begin it again (`raft.joining`)."""

from __future__ import annotations

from pathlib import Path

from lanyinglog.errors import StoreError
from lanyinglog.format.routes import MAIN
from lanyinglog.node.logs.directories import log_directories
from lanyinglog.raft.status import LOST_LOG_ADVICE
from lanyinglog.store.directory import sync_directory
from lanyinglog.store.layout import DATA_FILE, WAL_FILE

LOST_WAL_FILE = "wal.lost"
"""The wal of a lost data file, which may have the only copy of some messages. It is kept until the node has joined."""


def check_lost_files(data: Path, log: str, *, is_alone: bool) -> bool:
    """Whether ``data`` shows that ``log`` has existed. Call it before the store is opened, which creates what is
    missing. `StoreError` if the data file is lost, and the node ``is_alone``.
    """
    directory = data / log
    wal, lost_wal = directory / WAL_FILE, directory / LOST_WAL_FILE
    try:
        traces = [data / name for name in log_directories(data)] if log == MAIN and data.is_dir() else []
        traces += filter(Path.exists, [lost_wal])
        if not (directory / DATA_FILE).exists():
            traces += filter(Path.exists, [wal])
            if traces and is_alone:
                lost = StoreError(f"{directory / DATA_FILE} is missing, but {traces[-1]} shows that it has existed")
                grown = "if the cluster has other nodes, list them in peers, and this one rejoins. Otherwise "
                lost.advice = grown + LOST_LOG_ADVICE if log == MAIN else LOST_LOG_ADVICE
                raise lost
            if wal.exists() and not lost_wal.exists():
                wal.rename(lost_wal)
                sync_directory(str(directory))
    except OSError as error:
        raise StoreError(f"{directory} can't be used: {error}") from error
    return bool(traces)
