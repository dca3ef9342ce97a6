"""The assertions of a check, and the exceptions that decide its verdict."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from suite.starvation import Meter, Starvation

HANG_FACTOR = 4
"""What takes so many times its limit counts as lost."""
LEAD_S = 2.0
"""Starvation this long before a measurement counts too, because it leaves a backlog or an election behind."""
SECOND_TRIES = ContextVar[list[str]]("second tries")
"""The parts of the running check that it has repeated, each with its reason."""


class Miss(NamedTuple):
    """An exceeded time limit, and the period in which starvation would explain it, by `time.monotonic`."""

    message: str
    since: float
    until: float


_MISSES = ContextVar[list[Miss]]("exceeded time limits")


class Violated(Exception):
    """A guarantee did not hold. The message says what happened."""


class TooSlow(Violated):
    """A run has come to its end, and has only exceeded a time limit.

    Only `time_limits` raises it. Anywhere else it would skip the search for lost, doubled and reordered messages.
    """

    def __init__(self, misses: Sequence[tuple[str, Starvation]]) -> None:
        unexplained = [(message, measured) for message, measured in misses if not measured.is_starved]
        self.may_repeat = not unexplained
        """The rule for a second try, of a check and of a cell: the machine was starved during every miss."""
        shown = dict(misses) | dict(unexplained)  # of equal messages, the one that decides
        super().__init__("; ".join(f"{message} ({measured})" for message, measured in shown.items()))


class Skipped(Exception):
    """The check cannot run on this machine. The message says why."""


def require(holds: bool, message: str) -> None:
    """Raises `Violated` unless ``holds``."""
    if not holds:
        raise Violated(message)


def require_time(holds: bool, message: str, *, last_s: float = math.inf) -> None:
    """For measurements that other programs on the machine can disturb. The run goes on: see `time_limits`.

    The measurement covers the ``last_s`` seconds, and by default the whole run so far.
    """
    if not holds:
        now = time.monotonic()
        note_miss(Miss(message, now - last_s - LEAD_S, now))


def note_miss(miss: Miss) -> None:
    """`require_time` for a limit that was exceeded earlier in the run."""
    _MISSES.get().append(miss)


def limit_wait(waited_s: float, limit_s: float, problem: str) -> None:
    """`require_time` for a loop that can't go on without what it waits for. It ends a hang with `Violated`."""
    message = f"{problem} after {limit_s:g} s"
    if waited_s > limit_s and all(miss.message != message for miss in _MISSES.get()):
        require_time(False, message, last_s=waited_s)
    require(waited_s < HANG_FACTOR * limit_s, f"{problem} after {waited_s:.0f} s")


@contextmanager
def time_limits(meter: Meter) -> Iterator[None]:
    """One run. If it ends without an error, and a `require_time` in it has failed, this raises `TooSlow`."""
    began = time.monotonic()
    misses: list[Miss] = []
    token = _MISSES.set(misses)
    try:
        yield
    finally:
        _MISSES.reset(token)
    if misses:
        raise TooSlow([(miss.message, meter.between(max(began, miss.since), miss.until)) for miss in misses])
