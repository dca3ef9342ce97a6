"""A sync of a node's disk fails (EIO), and the unsynced data is lost. The node must exit."""

from __future__ import annotations

import random
from typing import Any

from suite import liveness
from suite.checkers.node_logs import exited_with_io_error
from suite.liveness import Pending
from suite.nemesis import ANY, FOLLOWER, LEADER, FaultSpec, Nemesis, describe_nodes

NEEDS: tuple[str, ...] = ("shim",)
WEIGHT = 0.7
HARD = True
END_S = 10.0
"""The time in which a node must end after a failed sync, unless it is starved."""


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    return rng.choice((LEADER, FOLLOWER, ANY)), {}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    with (
        nemesis.reserve(spec) as (name,),
        nemesis.record(spec, f"a sync of {describe_nodes(spec, [name])} fails", [name], out=[name]),
    ):
        node = nemesis.cluster.nodes[name]
        process, logged = node.process, node.log_file.stat().st_size
        node.may_exit = True
        try:
            node.disk.set_sync(failures=1)
            nemesis.wait_duration(spec)
            failed = node.disk.failures_left == 0
            node.disk.set_sync()
            continues = Pending(f"{name} continues after a sync has failed")
            # Even on a busy machine this is an anomaly in the end, because the node might acknowledge what it has lost.
            if failed and process and liveness.wait(lambda: continues if process.poll() is None else None, END_S):
                nemesis.report_anomaly("ignored-io-error", continues.description)
            elif failed and not exited_with_io_error(node.log_file.read_bytes()[logged:]):
                nemesis.report_anomaly(
                    "ignored-io-error", f"{name} continued after a sync had failed, and exited for another reason"
                )
            nemesis.cluster.kill(name)
            node.disk.cut_power(random.Random(spec.seed), share=1.0)
            nemesis.restart([name])
        finally:
            node.may_exit = False
