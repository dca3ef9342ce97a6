"""The directories of the logs other than ``main``: ``DATA/NAME``, each with the id of its log in `ID_FILE`.

The id is written before anything else, and deleted after everything else. So whatever a crash leaves is either empty or
has its id. A directory may be a mount point or a link to another disk.
"""

from __future__ import annotations

import os
import re
import shutil
from contextlib import suppress
from pathlib import Path

from lanyinglog.errors import StoreError
from lanyinglog.format.routes import MAIN
from lanyinglog.store.directory import make_directory, sync_directory
from lanyinglog.store.durability import sync_file

ID_FILE = "log.id"
_PARTIAL = f"{ID_FILE}.new"
_OF_FILE_SYSTEM = "lost+found"
_ID = re.compile(rb"[0-9a-f]{16}")


def read_log_id(directory: Path) -> str | None:
    """The id of the log in ``directory``. None if it has none, or none that can be read."""
    try:
        with (directory / ID_FILE).open("rb") as file:
            text = file.read(64).strip()
    except OSError:
        return None
    return text.decode() if _ID.fullmatch(text) else None


def write_log_id(directory: Path, id: str) -> None:
    """Marks ``directory`` as that of the log ``id``, atomically and durably."""
    with open(os.open(directory / _PARTIAL, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(f"{id}\n")
        file.flush()
        sync_file(file.fileno())
    (directory / _PARTIAL).replace(directory / ID_FILE)
    sync_directory(str(directory))


def log_directories(data: Path) -> dict[str, str]:
    """The directories in ``data`` that have a log other than ``main``, by name, with the id of each."""
    ids = {path.name: read_log_id(path) for path in data.iterdir() if path.name != MAIN}
    return {name: id for name, id in ids.items() if id is not None}


def create_log_directory(directory: Path, id: str) -> None:
    """Creates ``directory`` for the log ``id``. Raises `StoreError` if it has files already, because nothing says whose
    they are.
    """
    make_directory(str(directory))
    if others := sorted({path.name for path in directory.iterdir()} - {_PARTIAL, _OF_FILE_SYSTEM}):
        raise StoreError(f"{directory} has files ({others[0]}), but no valid {ID_FILE}: move it out of the way")
    write_log_id(directory, id)


def delete_log_directory(directory: Path) -> None:
    for path in directory.iterdir():
        if path.name not in (ID_FILE, _OF_FILE_SYSTEM):
            shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()
    sync_directory(str(directory))
    (directory / ID_FILE).unlink()
    with suppress(OSError):  # a mount point or a link stays, for the next log of this name
        directory.rmdir()


def set_aside(directory: Path, id: str) -> Path:
    """Renames ``directory`` to a name that no log can have, and returns that."""
    aside = directory.rename(directory.with_name(f"{directory.name}~{id}"))
    sync_directory(str(directory.parent))
    return aside
