"""Measures gets of one row with the default options, which are linearizable in both systems.

The callers are tasks of asyncio that share one Python client, and each waits for its row before it asks again. The
client is connected to a follower or to the leader, without TLS. There are 1,000 rows of 128 bytes, and nobody writes.

lanyinglog's client merges concurrent gets into one request. With etcd, each is a request of grpcio. The client shares
the cores with the servers, so the CPU time of both is reported.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from anyio.from_thread import start_blocking_portal

from benchmarks.harness.callers import call_cost, in_tasks
from benchmarks.harness.http_client import PAYLOAD, ROWS
from benchmarks.processes import BenchmarkError
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import Cluster

CALLERS = {"one caller": 1, "64 callers": 64}
PLACES = {"at a follower": False, "at the leader": True}
_ROWS = {str(number): PAYLOAD for number in range(ROWS)}


def _measure(callers: int, at_leader: bool, cluster: Cluster, scale: Scale) -> Metrics:
    connecting = cluster.row_getter(_ROWS, at_leader=at_leader)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(connecting) as get:

        async def call(number: int) -> None:
            if await get(str(number % ROWS)) != PAYLOAD:
                raise BenchmarkError(f"a get missed row {number % ROWS}")

        cluster.group.wait_quiet()
        return call_cost(cluster, partial(portal.call, in_tasks, [call] * callers), scale.pick(2.0, 0.2))


def variants(_: Scale) -> Sequence[Variant]:
    """One for each number of callers at each place."""
    return [
        Variant(f"{who} {where}", partial(_measure, callers, at_leader))
        for where, at_leader in PLACES.items()
        for who, callers in CALLERS.items()
    ]


SCENARIO = Scenario("get", "linearizable gets of a row, by callers that share a Python client", "calls/s", variants)
