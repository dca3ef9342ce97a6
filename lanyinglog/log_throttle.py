"""Rate limits for log events that others can cause at will, or that repeat, so that they can't fill the disk."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import trio

LOG_INTERVAL_S = 60.0
"""The minimum interval between two lines about the same thing."""
KEYS_MAX = 64
"""The most keys that are logged within that time. An unauthenticated peer can cause any number of them."""
EXAMPLES_MAX = 1_000
"""The most examples that a summary counts separately. Others count only in the total."""

Example = tuple[str, str]
"""The reason for an event, and a detail."""


class LogLimiter:
    """Lets the caller log each key at once, and then at most once per `LOG_INTERVAL_S`."""

    def __init__(self) -> None:
        self._keys: dict[str, tuple[float, int]] = {}  # when its next line is due, and its events since the last

    def due(self, now: float, key: str = "") -> int:
        """Counts an event. Returns the number of events since the last line if a line is due, and otherwise 0."""
        if key not in self._keys and len(self._keys) >= KEYS_MAX:
            self._keys = {known: state for known, state in self._keys.items() if state[0] > now}
            if len(self._keys) >= KEYS_MAX:
                return 0
        due_at, count = self._keys.get(key, (now, 0))
        if now < due_at:
            self._keys[key] = due_at, count + 1
            return 0
        self._keys[key] = now + LOG_INTERVAL_S, 0
        return count + 1


class LogSummary:
    """Has a task call ``write(count, most_frequent, latest)`` at most once per `LOG_INTERVAL_S`.

    Unlike `LogLimiter`, it reports the size of a flood even if no event follows it. Events are collected for
    ``gather_s`` before the first line.
    """

    def __init__(self, write: Callable[[int, Example, Example], None], *, gather_s: float = 0.0) -> None:
        self._write, self._gather_s = write, gather_s
        self._count = 0
        self._examples: Counter[Example] = Counter()
        self._latest = "", ""
        self._noted = trio.lowlevel.ParkingLot()

    def note(self, reason: str, detail: str) -> None:
        self._count += 1
        self._latest = reason, detail
        if len(self._examples) < EXAMPLES_MAX or self._latest in self._examples:
            self._examples[self._latest] += 1
        self._noted.unpark_all()

    async def run(self) -> None:
        """Logs until cancelled. It sleeps while there are no events."""
        while True:
            if not self._count:
                await self._noted.park()
            await trio.sleep(self._gather_s)
            self._write(self._count, self._examples.most_common(1)[0][0], self._latest)
            self._count = 0
            self._examples.clear()
            await trio.sleep(LOG_INTERVAL_S - self._gather_s)
