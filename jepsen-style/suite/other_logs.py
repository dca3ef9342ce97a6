"""The logs of a run besides ``main``: creates them among the faults, and finds their processes."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

import psutil
import trio

import lanyinglog
from lanyinglog.errors import LanyingError
from suite.message_ids import log_name
from suite.nemesis import ALL, ANY, FaultSpec, Nemesis, Skipped, describe_nodes
from suite.settings import Settings

if TYPE_CHECKING:
    from suite.client_pool import ClientPool

CREATED_BY = 0.3
"""The share of the run at which the creation of the last log begins."""
ASK_S, RETRY_S = 3.0, 0.2


def create_logs(nemesis: Nemesis, clients: ClientPool, settings: Settings) -> list[str]:
    """Creates one log after the other, and tries again until that works. Returns the problems of the run."""
    cluster = nemesis.cluster

    async def create(name: str, offset: int) -> None:
        servers = ["{}:{}".format(*node.addresses.client) for node in cluster.nodes.values()]
        async with lanyinglog.connect(servers, timeout=ASK_S) as client:
            await client.ask("log_create", name=name, filters=[f"{name}.>"], port_offset=offset)

    for number, offset in enumerate(cluster.log_offsets, 1):
        name, why = log_name(number), "the run was too short"
        pause_s = CREATED_BY * settings.seconds * number / settings.logs - nemesis.now() / 1e9
        while name not in cluster.logs:
            if nemesis.stopped.wait(max(pause_s, RETRY_S)):
                return [f"the log {name} was not created: {why}"]
            try:
                trio.run(create, name, offset)
                cluster.logs = cluster.logs | {name: offset}
            except LanyingError as error:
                pause_s, why = 0.0, error.message
        clients.log_created(number)
    return []


class LogProcesses(NamedTuple):
    """The ``processes`` of ``log`` on ``nodes``."""

    log: str
    nodes: list[str]
    processes: list[psutil.Process]


@contextmanager
def struck(nemesis: Nemesis, spec: FaultSpec, signal_name: str) -> Iterator[LogProcesses]:
    """Reserves a log, chooses the processes that ``spec.target`` means, and records the fault during the block."""
    any_target = replace(spec, target=ANY)  # the report's leader is that of main
    with nemesis.reserve_some(any_target, list(nemesis.cluster.logs)) as (log,):
        rows = nemesis.cluster.statuses(log)
        nodes = sorted(name for name, row in rows.items() if spec.target in (ALL, row["role"]))
        if nodes and spec.target != ALL:
            nodes = [random.Random(spec.seed).choice(nodes)]
        processes = []
        for name in nodes:
            with suppress(psutil.NoSuchProcess):
                processes.append(psutil.Process(rows[name]["pid"]))
        if not processes:
            raise Skipped(f"{spec.fault}: {log} has no {spec.target}")
        with nemesis.record(any_target, f"{signal_name} of {log} on {describe_nodes(spec, nodes)}", ()):
            yield LogProcesses(log, nodes, processes)
