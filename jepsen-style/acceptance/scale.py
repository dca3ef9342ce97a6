"""How much work a check does."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
QUICK_TIME_FACTOR = 2
QUICK_PROBE_PAUSE_S = 0.025
"""Without a pause, a probe and the nodes that serve it use a whole core for as long as the check runs."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The part of its matrix that the check ``clients`` runs. Nothing stands for all."""

    clients: Sequence[str] = ()
    roles: Sequence[str] = ()
    scenarios: Sequence[str] = ()
    proxies: Sequence[str] = ()
    drivers: Sequence[str] = ()
    """The commands of further clients. With these, ours run only if they are named."""


@dataclass(frozen=True, slots=True)
class Scale:
    """The size of a check: full, or with ``quick`` just large enough to exercise each mechanism."""

    quick: bool
    lines_file: Path | None = None
    minutes: float | None = None
    """How long the check ``production`` runs."""
    selection: Selection = Selection()

    def pick(self, full: T, quick: T) -> T:
        """``full`` or ``quick``."""
        return quick if self.quick else full

    def time_limit(self, limit: float) -> float:
        """``limit``, relaxed for a quick check, which shares the machine with others."""
        return self.pick(limit, limit * QUICK_TIME_FACTOR)

    @property
    def probe_pause_s(self) -> float:
        """The pause between two publishes of a probe."""
        return self.pick(0.0, QUICK_PROBE_PAUSE_S)
