"""Paces the steps of compaction and cleaning, which run in a log's event loop and share its writes."""

from __future__ import annotations

PAUSE_S = 0.025
"""The shortest pause after a step while the log grows."""
PAUSE_S_MAX = 1.0
STEP_PAUSES = 12
"""The pause after a write, as a multiple of its time. So a slow disk or a busy processor is left alone for longer."""


class Pace:
    """Says when the next step may begin: after a pause, or at once in a log that does not grow."""

    def __init__(self) -> None:
        self.resumes_at = 0.0
        self._last_index = 0  # the log's last entry at the last step
        self._busy_until = 0.0
        self._began_at = 0.0

    @property
    def is_busy(self) -> bool:
        """Whether the log had grown shortly before the last step."""
        return self._began_at < self._busy_until

    def note_step(self, now: float, last_index: int) -> None:
        """Notes that a step begins."""
        if last_index != self._last_index:
            self._busy_until = now + 4 * PAUSE_S
        self._last_index, self._began_at = last_index, now
        self.note_written(now)

    def note_written(self, now: float) -> None:
        """Notes that the last step is on disk."""
        self.resumes_at = now
        if self.is_busy:
            self.resumes_at += min(max(PAUSE_S, STEP_PAUSES * (now - self._began_at)), PAUSE_S_MAX)
