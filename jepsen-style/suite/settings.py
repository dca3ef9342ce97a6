"""The settings of a run."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from suite.workloads import ALONE


@dataclass(frozen=True, slots=True)
class Settings:
    """One round. ``faults`` and ``workloads`` are names, and ``report`` is the directory for all results."""

    seed: int
    seconds: float
    nodes: int
    faults: tuple[str, ...]
    workloads: tuple[str, ...]
    report: Path
    operations_s: float
    defect: str | None = None
    scenario: str | None = None
    edges: int = 0
    """The number of edges. If there are any, all clients use them."""
    logs: int = 0
    """The number of logs besides ``main``, which are created during the run."""
    each_fault: bool = False
    """Whether each fault is injected once, instead of at random. The run then lasts until all have happened, and at
    least ``seconds``."""
    replay: str = ""
    """The command that repeats this run."""

    @property
    def is_trimmed(self) -> bool:
        """Whether the log has a retention limit or rule, so that it lacks most messages in the end."""
        return any(name in ALONE for name in self.workloads)
