"""``python benchmarks overload``: whether load causes elections, and whether overload ends with its cause.

Each part starts three nodes with default timeouts. Peers, TCP clients and MQTT clients use TLS. The web port has none,
because a proxy terminates it. Every client has a token, and all connect to the leader from one address. They are
prepared bytes on one epoll loop, and each line gives their CPU time beside the leader's.

**Crowds** (``tcp``, ``websocket``, ``events``, ``mqtt``). 5,000 users connect and subscribe at once, get three batches
of 20 messages, and leave at once. MQTT has persistent sessions and QoS 1. Whoever is refused or disconnected returns
after about a second. Only ``connections_max`` is raised. Each phase reports by how much the term rose, and the longest
pass of the event loop at the crowd's node, in the CPU time of its thread.

**Retries** (``http``, ``native``). Each call is one idempotent publish of 100 bytes. The *capacity* is the better rate
of two closed loops, of few callers and of many. Then new calls arrive on a schedule, whatever becomes of earlier ones:
for 15 s at three times the capacity, and for 15 s at half of it. A call has three attempts of 1 s. It retries at once
after a timeout, and after ``Retry-After`` or 1 s if it is refused or disconnected.

- An HTTP attempt takes an idle connection or opens one, and closes it when it times out. Beyond 5,000 connections it
  is *not sent*.
- Native attempts share 200 connections, each with a producer's window of 16 batches. One that times out keeps its place
  until its reply comes. One that finds no place is *not sent*, and retries after 1 s. So backpressure bounds the queue.

*Goodput* is the rate of acknowledgements that arrive within their attempt's timeout during the overload. The node is
*back* from the half second on after which, in each, 95 % of the new calls succeed at their first attempt.

**Bodies** (``bodies``). One request at a time has the largest body that its route takes. No pass should exceed 200 ms.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from benchmarks.harness.turns import Log
from benchmarks.overload import bodies, crowds, retries
from benchmarks.overload.cluster import secured_cluster


@dataclass(frozen=True, slots=True)
class Sizes:
    users: int = 5_000
    seconds: float = 15.0
    """Of the overload, and of the time after it."""
    connections: int = 200
    """Of native callers."""


QUICK = Sizes(users=200, seconds=4.0, connections=20)


def _crowd(name: str, sizes: Sizes, log: Log) -> None:
    with secured_cluster("--limit", f"connections_max={sizes.users + 1_000}") as cluster:
        log(f"{name}: a crowd of {sizes.users:,}")
        crowds.measure(cluster, crowds.SUBSCRIBERS[name], sizes.users, log)


def _retries(name: str, sizes: Sizes, log: Log) -> None:
    with secured_cluster() as cluster:
        log(f"{name}: callers who time out and retry")
        callers = retries.HttpCallers(cluster) if name == "http" else retries.NativeCallers(cluster, sizes.connections)
        retries.measure(callers, sizes.seconds, log)


def _bodies(sizes: Sizes, log: Log) -> None:
    with secured_cluster() as cluster:
        bodies.measure(cluster, log)


PARTS: dict[str, Callable[[Sizes, Log], None]] = {
    **{name: partial(_crowd, name) for name in crowds.SUBSCRIBERS},
    **{name: partial(_retries, name) for name in ("http", "native")},
    "bodies": _bodies,
}
