"""The faults. Each is a module with an entry in `MODULES`.

The first line of a module's docstring is shown in lists and reports. The module also has:

- ``NEEDS``: the `CAPABILITIES` that the machine must have
- ``WEIGHT``: its relative frequency; 1 is typical
- ``HARD``: whether it takes down nodes or links; the schedule rarely lets such faults overlap
- ``draw(rng, nodes)``: chooses a target and settings
- ``inject(nemesis, spec)``: injects the fault, waits, and undoes it
"""

from __future__ import annotations

import importlib
import random
from collections.abc import Callable, Iterable
from typing import Any, Protocol, cast

from suite.nemesis import FaultSpec, Nemesis

MODULES = {
    "kill": "kill",
    "pause": "pause",
    "partition": "partition",
    "packets": "packet_drop",
    "slow": "slow_network",
    "lossy": "lossy_network",
    "garble": "network_corruption",
    "reset": "connection_reset",
    "clock": "clock_skew",
    "revoke": "token_revocation",
    "disk-full": "disk_full",
    "slow-disk": "slow_disk",
    "hung-disk": "hung_disk",
    "broken-disk": "sync_failure",
    "power": "power_loss",
    "rot": "bit_rot",
    "wipe": "disk_loss",
    "transfer": "leader_transfer",
    "rolling": "rolling_restart",
    "members": "membership",
    "kill-edge": "edge_kill",
    "pause-edge": "edge_pause",
    "kill-log": "log_kill",
    "pause-log": "log_pause",
}
"""The module of each fault, by its name in ``--faults`` and in reports."""
ALL_NAMES = tuple(MODULES)
OF_EDGES, OF_LOGS = ("kill-edge", "pause-edge"), ("kill-log", "pause-log")
NAMES = tuple(name for name in MODULES if name not in OF_EDGES + OF_LOGS)
"""Those of a run with one log and no edges."""
OF_ONE_LOG = ("broken-disk", "power", "wipe", "members")
"""They assume that a node is one process with one data file."""

ISOLATION, SIZED_DISK, SHIM, TC = "isolation", "sized-disk", "shim", "tc"
CAPABILITIES = {
    ISOLATION: "a network namespace for each node",
    SIZED_DISK: "a file system of a fixed size for each node",
    SHIM: "a C compiler, for the shim between node and disk",
    TC: "the program tc, of iproute2",
}


class Fault(Protocol):
    """The interface of a fault module."""

    __doc__: str
    NEEDS: tuple[str, ...]
    WEIGHT: float
    HARD: bool
    draw: Callable[[random.Random, int], tuple[str, dict[str, Any]]]
    inject: Callable[[Nemesis, FaultSpec], None]


def possible(*, edges: int, logs: int) -> tuple[str, ...]:
    """The faults that a run with these numbers of edges and of additional logs can have."""
    left_out = (() if edges else OF_EDGES) + (OF_ONE_LOG if logs else OF_LOGS)
    return tuple(name for name in ALL_NAMES if name not in left_out)


def load(name: str) -> Fault:
    """The fault ``name``."""
    return cast(Fault, importlib.import_module(f"suite.faults.{MODULES[name]}"))


def purpose(name: str) -> str:
    """The first line of its docstring."""
    return (load(name).__doc__ or "").splitlines()[0]


def missing(name: str, capabilities: Iterable[str]) -> list[str]:
    """The capabilities that this machine lacks for the fault."""
    have = set(capabilities)
    return [need for need in load(name).NEEDS if need not in have]
