"""The pause before a child process or a task is started again."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class RestartBackoff:
    """The pause doubles with each failure, until a run has lasted for ``steady_s``. ``pause_s`` is the last one."""

    pause_s_min: float
    pause_s_max: float
    steady_s: float
    pause_s: float = 0.0

    def next_s(self, ran_s: float) -> float:
        """The pause after a run that has failed after ``ran_s``."""
        doubled_s = 0.0 if ran_s >= self.steady_s else 2 * self.pause_s
        self.pause_s = min(max(self.pause_s_min, doubled_s), self.pause_s_max)
        return self.pause_s
