"""Presets for the size of a run, and the numbers behind them."""

from __future__ import annotations

from dataclasses import dataclass

OPERATIONS_S = 2_400
"""The target rate of all writers together, in operations a second."""


@dataclass(frozen=True, slots=True)
class Preset:
    """``rounds`` rounds with ``seconds`` of faults each. Every round has a fresh cluster, seed and verdict."""

    description: str
    seconds: float
    rounds: int = 1
    operations_s: float = OPERATIONS_S
    each_fault: bool = False
    edges: int = 0
    logs: int = 0


PRESETS = {
    "smoke": Preset("one minute, each kind of fault once: for every change", 30.0, operations_s=400, each_fault=True),
    "edges": Preset("two minutes, all clients at two edges", 120.0, operations_s=400, edges=2),
    "logs": Preset("two minutes, with two more logs that are created meanwhile", 120.0, operations_s=400, logs=2),
    "standard": Preset("fifteen minutes: before a release", 840.0),
    "overnight": Preset("eight hours, forty rounds", 690.0, rounds=40),
}

DISK_BYTES = 2 << 30
"""The size of a node's file system, if memory allows: about twice what a round of `standard` writes."""
