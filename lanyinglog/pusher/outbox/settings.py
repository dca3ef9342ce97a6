"""Finds the URL of an outbox's database, for the ``outbox`` commands and for ``[outbox]`` in a pusher's settings."""

from __future__ import annotations

import os
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from lanyinglog.errors import ConfigError
from lanyinglog.process.parsers import parse_path
from lanyinglog.process.settings import Parsers
from lanyinglog.text.text_files import read_text


def _parse_text(key: str, value: Any) -> str:
    if not isinstance(value, str):
        raise ConfigError(f"{key} must be a string")  # the value may have a password
    return value


OUTBOX_PARSERS: Parsers = {"database": _parse_text, "database_file": parse_path, "database_variable": _parse_text}


def database_url(
    database: str | None = None, database_file: Path | None = None, database_variable: str | None = None
) -> str:
    """Returns the URL of the outbox's database from the one source that is given. Raises `ConfigError`, even if the
    extra ``sql`` is missing.
    """
    if [database, database_file, database_variable].count(None) != 2:
        raise ConfigError(f"[outbox] needs exactly one of {', '.join(OUTBOX_PARSERS)}")
    if find_spec("sqlalchemy") is None:
        raise ConfigError('the outbox needs the extra sql: pip install ".[sql]"')
    if "://" in str(database_file or database_variable).replace(":/", "://"):  # a path has no double slash
        raise ConfigError("a URL is in the place of a file or variable: give it as database")
    if database_variable is not None and not (database := os.environ.get(database_variable)):
        raise ConfigError(f"the variable {database_variable}, which database_variable names, is not set")
    return (read_text(database_file) if database_file is not None else database or "").strip()
