"""The assertions of a check, and the exceptions that decide its verdict."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

HANG_FACTOR = 4
"""What takes so many times its limit counts as lost."""
SECOND_TRIES = ContextVar[list[str]]("second tries")
"""The parts of the running check that it has repeated, each with its reason."""
_EXCEEDED = ContextVar[dict[str, None]]("exceeded time limits")


class Violated(Exception):
    """A guarantee did not hold. The message says what happened."""


class TooSlow(Violated):
    """A run has come to its end, and has only exceeded a time limit. A busy machine can cause that, so it is repeated.

    Only `time_limits` raises it. Anywhere else it would skip the search for lost, doubled and reordered messages.
    """


class Skipped(Exception):
    """The check cannot run on this machine. The message says why."""


def require(holds: bool, message: str) -> None:
    """Raises `Violated` unless ``holds``."""
    if not holds:
        raise Violated(message)


def require_time(holds: bool, message: str) -> None:
    """For measurements that other programs on the machine can disturb. The run goes on: see `time_limits`."""
    if not holds:
        _EXCEEDED.get()[message] = None


def limit_wait(waited_s: float, limit_s: float, problem: str) -> None:
    """`require_time` for a loop that can't go on without what it waits for. It ends a hang with `Violated`."""
    require_time(waited_s <= limit_s, f"{problem} after {limit_s:g} s")
    require(waited_s < HANG_FACTOR * limit_s, f"{problem} after {waited_s:.0f} s")


@contextmanager
def time_limits() -> Iterator[None]:
    """One run. If it ends without an error, and a `require_time` in it has failed, this raises `TooSlow`."""
    token = _EXCEEDED.set(exceeded := {})
    try:
        yield
    finally:
        _EXCEEDED.reset(token)
    if exceeded:
        raise TooSlow("; ".join(exceeded))
