"""Measures requests to the HTTP API: their rate, and the CPU time of all three nodes for each.

The nodes have mutual TLS, and each request has a token. HTTPS ends at a reverse proxy, which is not measured. 64
connections to the leader each have one request in flight. Payloads and rows have 128 bytes. A fetch takes one message,
and its settle counts as a second request. No pusher runs, so a notification is only stored.

The peer is etcd's JSON gateway, where a publish is a put of a new key. Its members have TLS among themselves, and its
requests have no token. A get is linearizable, which is the default of both systems. Beside a causal get stands etcd's
serializable one, which asks no other member either.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from benchmarks.harness.http_client import JOBS, PAYLOAD, ROWS, TABLE, HttpConnection
from benchmarks.measurements import within
from benchmarks.processes import BenchmarkError
from benchmarks.scenario import Metrics, Scale, Scenario, Variant
from benchmarks.system import TOPIC, Cluster
from benchmarks.systems import etcd

CONNECTIONS = 64
WARM_UP = 3 * CONNECTIONS
STEPS_MAX = 50_000
Step = Callable[[HttpConnection, int], object]
"""Sends one or more requests. No two steps of a measurement get the same number."""


def _notify(connection: HttpConnection, number: int) -> None:
    connection.post("/v1/push/notify", b'{"user":"u%d","title":"Your order is on its way"}' % number)


def _fetch_and_settle(connection: HttpConnection, _: int) -> None:
    messages = json.loads(connection.post(f"/v1/groups/{JOBS}/fetch?filter={JOBS}&wait=30", b""))["messages"]
    if len(messages) != 1:
        raise BenchmarkError(f"a fetch returned {len(messages)} messages")
    connection.post(f"/v1/groups/{JOBS}/settle", json.dumps({"ack": [messages[0]["delivery"]]}).encode())


STEPS: dict[str, Step] = {
    "publish": lambda connection, _: connection.post(f"/v1/topics/{TOPIC}", PAYLOAD),
    "keyed publish": lambda connection, n: connection.post(f"/v1/topics/{TOPIC}", PAYLOAD, idempotency_key=f"k{n}"),
    "notify": _notify,
    "get": lambda connection, n: connection.get(f"/v1/tables/{TABLE}/{n % ROWS}"),
    "causal get": lambda connection, n: connection.get(f"/v1/tables/{TABLE}/{n % ROWS}?linearizable=false"),
    "fetch and settle": _fetch_and_settle,
}


ETCD_STEPS: dict[str, Step] = {
    "publish": lambda connection, n: etcd.http_put(connection, f"{TOPIC}/{n}"),
    "get": lambda connection, n: etcd.http_get(connection, str(n % ROWS), is_linearizable=True),
    "causal get": lambda connection, n: etcd.http_get(connection, str(n % ROWS), is_linearizable=False),
}


def measure(cluster: Cluster, step: Step, seconds: float, steps_max: int = STEPS_MAX) -> Metrics:
    """Repeats ``step`` on each connection, for ``seconds`` or until ``steps_max``, which includes the warm-up."""
    target = cluster.http_target(jobs=steps_max if step is _fetch_and_settle else 0)
    with ExitStack() as stack, ThreadPoolExecutor(CONNECTIONS) as threads:
        connections = [stack.enter_context(closing(HttpConnection(target))) for _ in range(CONNECTIONS)]

        def repeat(at: int, numbers: range) -> int:
            before = connections[at].answered
            for number in within(seconds, numbers[at::CONNECTIONS]):
                step(connections[at], number)
            return connections[at].answered - before

        def on_all(numbers: range) -> int:
            return sum(threads.map(repeat, range(CONNECTIONS), [numbers] * CONNECTIONS))

        on_all(range(WARM_UP))
        cpu_s, began = cluster.cpu_s(), time.perf_counter()
        answered = on_all(range(WARM_UP, steps_max))
        took = time.perf_counter() - began
        return {"requests/s": answered / took, "servers' CPU us": (cluster.cpu_s() - cpu_s) / answered * 1e6}


def _variant(label: str) -> Variant:
    def measure_system(cluster: Cluster, scale: Scale) -> Metrics:
        steps = ETCD_STEPS if isinstance(cluster, etcd.EtcdCluster) else STEPS
        return measure(cluster, steps[label], scale.pick(2.0, 0.5))

    return Variant(label, measure_system, only=None if label in ETCD_STEPS else frozenset({"lanyinglog"}))


def variants(_: Scale) -> Sequence[Variant]:
    """One for each kind of request."""
    return [_variant(label) for label in STEPS]


SCENARIO = Scenario("http", "requests with a token on 64 connections, nodes with TLS", "requests/s", variants, tls=True)
