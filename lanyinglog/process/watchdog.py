"""Finds the stuck tasks of this process (`diagnostics.stuck_work`).

It looks at each task from outside, through a *probe*, so a task that hangs is found like one that fails. A probe
returns None while no work waits, and otherwise a position that changes with every step of progress. The cause is what
the task has logged.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping, MutableMapping
from typing import Any

import trio

from lanyinglog.diagnostics.stuck_work import TASKS, StuckRow
from lanyinglog.text.redaction import without_tokens

Probe = Callable[[], object]
SAMPLE_S = 1.0
CAUSE_CHARACTERS_MAX = 300
_EARLIER_CAUSE_S = 60.0
"""A task may warn only at its first failure, a moment before a probe sees it wait."""
_EVENTS = frozenset(task.event for task in TASKS.values() if task.event)
_warnings: dict[str, tuple[float, str]] = {}


def remember_warning(_logger: object, _level: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Records the time and cause of a task's warning, so that the watchdog can say why it is stuck. It is a processor
    for structlog, and returns ``event`` unchanged.
    """
    if event.get("event") in _EVENTS:
        _warnings[event["event"]] = time.monotonic(), without_tokens(str(event.get("why")))[:CAUSE_CHARACTERS_MAX]
    return event


def warned_at(task: str) -> float:
    return _warnings.get(TASKS[task].event, (-math.inf,))[0]


def while_changing(read: Callable[[], object], quiet_s: float) -> Probe:
    """A probe for trouble that shows only as events: it lasts until ``read`` has not changed for ``quiet_s``."""
    last, changed_at = read(), -math.inf

    def probe() -> bool | None:
        nonlocal last, changed_at
        if (value := read()) != last:
            last, changed_at = value, trio.current_time()
        return trio.current_time() - changed_at <= quiet_s or None

    return probe


def overload_probe(refusals: Mapping[str, int]) -> Probe:
    """A probe that reports an overload until no request has been refused for some seconds. ``refusals`` are the counts
    of `access.rejections`.
    """
    return while_changing(lambda: refusals["overloaded"], 5.0)


class Watchdog:
    """Finds the tasks whose probes show waiting work and no progress. ``probes`` are named as in `TASKS`."""

    def __init__(self, probes: Mapping[str, Probe]) -> None:
        self._probes = probes
        self._waiting: dict[str, tuple[object, float]] = {}  # the position, and for how long it has been the same

    async def run(self) -> None:
        """Samples each probe every `SAMPLE_S`, until cancelled. It counts samples and not time, so that a pause of the
        whole process makes no task look stuck.
        """
        while True:
            await trio.sleep(SAMPLE_S)
            for name, probe in self._probes.items():
                before, waited_s = self._waiting.pop(name, (None, 0.0))
                if (position := probe()) is not None:
                    self._waiting[name] = position, waited_s + SAMPLE_S if position == before else 0.0

    def stuck(self) -> list[StuckRow]:
        return [
            StuckRow(task=name, seconds=int(waited_s), cause=_cause(name, waited_s))
            for name, (_, waited_s) in self._waiting.items()
            if waited_s >= TASKS[name].limit_s
        ]


def _cause(task: str, waited_s: float) -> str | None:
    is_recent = time.monotonic() - warned_at(task) <= 2 * waited_s + _EARLIER_CAUSE_S
    return _warnings[TASKS[task].event][1] if is_recent else None
