"""The process of a log other than main is killed with SIGKILL, on one node or on all. Its node restarts it."""

from __future__ import annotations

import random
import signal
from typing import Any

from suite.edges import signal_all
from suite.nemesis import ALL, FOLLOWER, LEADER, READY_S_MAX, FaultSpec, Nemesis
from suite.other_logs import struck

NEEDS: tuple[str, ...] = ()
WEIGHT = 2.0
HARD = False


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    return rng.choices((LEADER, FOLLOWER, ALL), (3, 1, 2))[0], {}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    with struck(nemesis, spec, "SIGKILL") as (log, nodes, processes):
        signal_all(processes, signal.SIGKILL)
        nemesis.wait_duration(spec)
        nemesis.cluster.wait_ready(nodes, timeout_s=READY_S_MAX, log=log)
