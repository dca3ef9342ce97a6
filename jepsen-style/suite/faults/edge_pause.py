"""An edge, or some of its processes, are paused with SIGSTOP, often for so long that its node drops it."""

from __future__ import annotations

import random
import signal
from typing import Any

from suite.edges import signal_all
from suite.nemesis import ANY, FaultSpec, Nemesis

NEEDS: tuple[str, ...] = ()
WEIGHT = 4.0
HARD = False


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    return ANY, {"longer_s": rng.choice((0.0, 3.0))}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    rng = random.Random(spec.seed)
    with nemesis.reserve_some(spec, list(nemesis.edges.all)) as names:
        family = nemesis.edges.all[names[0]].family()
        paused = rng.sample(family, rng.randint(min(1, len(family)), len(family)))
        description = f"SIGSTOP of {len(paused)} of the {len(family)} processes of {names[0]}"
        with nemesis.record(spec, description, (), out=names[:1] if len(paused) == len(family) else ()):
            signal_all(paused, signal.SIGSTOP)
            nemesis.stopped.wait(spec.seconds + spec.settings["longer_s"])
            signal_all(paused, signal.SIGCONT)
