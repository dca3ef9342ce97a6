"""One edge, all edges, or one process of an edge are killed with SIGKILL, and started again."""

from __future__ import annotations

import random
import signal
from typing import Any

from suite.edges import signal_all
from suite.nemesis import ALL, ANY, READY_S_MAX, FaultSpec, Nemesis

NEEDS: tuple[str, ...] = ()
WEIGHT = 4.0
HARD = True


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    return rng.choices((ANY, ALL), (4, 1))[0], {"one_child": rng.random() < 0.4}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    edges = nemesis.edges
    with nemesis.reserve_some(spec, list(edges.all)) as names:
        children = edges.all[names[0]].family()[1:]
        if spec.target == ANY and spec.settings["one_child"] and children:
            with nemesis.record(spec, f"SIGKILL of a process of {names[0]}", ()):
                signal_all([random.Random(spec.seed).choice(children)], signal.SIGKILL)  # its parent restarts it
                nemesis.wait_duration(spec)
            return
        with nemesis.record(spec, f"SIGKILL of {', '.join(names)}", (), out=names):
            for name in names:
                edges.kill(name)
            nemesis.wait_duration(spec)
            for name in names:
                edges.start(name)
            for name in names:
                edges.wait_ready(name, timeout_s=READY_S_MAX)
