"""Where warnings about a call's arguments go: to the log, or to a gateway that returns them to its own caller."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache

_collected: ContextVar[list[str] | None] = ContextVar("collected", default=None)


def warn(text: str, *, once: bool = False) -> None:
    """Logs a warning, or adds it to the enclosing `collected_warnings`. ``once`` is for calls that a program makes all
    day: the log gets that text only the first time.
    """
    if (collected := _collected.get()) is None:
        (_log_once if once else _log)(text)
    elif text not in collected:
        collected.append(text)


def _log(text: str) -> None:
    logging.getLogger("lanyinglog").warning("%s", text)


_log_once = lru_cache(maxsize=1_000)(_log)


def warnings_so_far() -> list[str]:
    """What the enclosing `collected_warnings` has."""
    return _collected.get() or []


@contextmanager
def collected_warnings() -> Iterator[list[str]]:
    """Yields a list that gets this task's warnings."""
    collected: list[str] = []
    token = _collected.set(collected)
    try:
        yield collected
    finally:
        _collected.reset(token)
