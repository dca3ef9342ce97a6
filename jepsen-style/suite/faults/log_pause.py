"""The process of a log other than main is paused with SIGSTOP, on one node or on all."""

from __future__ import annotations

import random
import signal
from typing import Any

from suite.edges import signal_all
from suite.nemesis import ALL, FOLLOWER, LEADER, FaultSpec, Nemesis
from suite.other_logs import struck

NEEDS: tuple[str, ...] = ()
WEIGHT = 2.0
HARD = False


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    return rng.choices((LEADER, FOLLOWER, ALL), (3, 1, 1))[0], {}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    with struck(nemesis, spec, "SIGSTOP") as (_, _, processes):
        signal_all(processes, signal.SIGSTOP)
        nemesis.wait_duration(spec)
        signal_all(processes, signal.SIGCONT)
