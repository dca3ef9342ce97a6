"""Paces the steps of compaction and cleaning, which run in a log's event loop and share its writes."""

from __future__ import annotations

PAUSE_S = 0.025
"""The pause after a step while the log grows. A step takes a few milliseconds, so most publishes meet none."""


class Pace:
    """Says when the next step may begin: after a pause, or at once in a log that does not grow."""

    def __init__(self) -> None:
        self.resumes_at = 0.0
        self.last_index = 0
        """The log's last entry at the last step."""
        self._busy_until = 0.0

    def note_step(self, now: float, last_index: int) -> None:
        if last_index != self.last_index:
            self._busy_until = now + 4 * PAUSE_S
        self.last_index = last_index
        self.resumes_at = now
        if now < self._busy_until:
            self.resumes_at += PAUSE_S
