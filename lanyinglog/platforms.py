"""What runs only on a POSIX system: servers, and whatever opens a data directory. Clients also run on Windows."""

from __future__ import annotations

from importlib.util import find_spec

from lanyinglog.errors import ConfigError

IS_POSIX = find_spec("fcntl") is not None
"""Whether this system has the module ``fcntl``, which Windows lacks. The store locks and syncs its files with that
module, so commands for Windows must not import the store."""


def require_posix(what: str) -> None:
    """Raises `ConfigError` on Windows, saying that ``what`` needs Linux or WSL."""
    if not IS_POSIX:
        raise ConfigError(f"{what} needs Linux or WSL")


def is_open_to_all(mode: int) -> bool:
    """Whether every user may access a file of ``mode``. Windows has access lists, which its modes do not show."""
    return IS_POSIX and bool(mode & 0o007)
