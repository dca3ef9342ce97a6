"""Packet loss between zones causes no election, and a partitioned zone stops writes for 2 s at most.

Five nodes are in three zones. The links between zones, and those from clients to all nodes, lose packets (`LOSSY`).
"""

from __future__ import annotations

import contextlib
import statistics
from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import Any

import trio
from suite.network import CLIENT, Condition, Link, Network, Proxy, client_link, peer_link

import lanyinglog
from acceptance.assertions import limit_wait, require_time
from acceptance.clients import Probe, Subscriber, background
from acceptance.cluster import Cluster, Row, running
from acceptance.load_generator import LoadGenerator
from acceptance.scale import Scale
from acceptance.zoned_cluster import NODES, ZONES
from lanyinglog.cli.local.directory import open_cluster

LOSSY = Condition(delay_ms=10, jitter_ms=10, resend=0.01)
"""A round trip takes 20 to 40 ms, and one packet in a hundred is lost."""
THROTTLED = Condition(bytes_s=1_000_000)
LARGE = [b"x" * 1_000] * 1_000
"""A batch that takes a second on a throttled link. The leader's heartbeats wait behind it."""
PREFERRED = "a"
RESUME_S_MAX = 2.0
READ_S_MAX = 5.0
"""An isolated node disconnects its subscribers within 3 s. Then they have to find another one."""
RETURN_S_MAX = 60.0
ZONE_OF = {f"n{position + 1}": ZONES[position % len(ZONES)] for position in range(NODES)}
ROUTES = [(a, b) for a, b in permutations(ZONE_OF, 2) if ZONE_OF[a] != ZONE_OF[b]] + [
    (CLIENT, node) for node in ZONE_OF
]
"""The sender and the receiver of each link."""


def run(scale: Scale) -> dict[str, Any]:
    """Lets the cluster work for an hour, and then cuts off one zone after the other."""
    with running(nodes=NODES, ports_for=NODES + len(ROUTES), started=False) as cluster, _in_zones(cluster) as network:
        return trio.run(_run, cluster, network, scale)


@contextlib.contextmanager
def _in_zones(cluster: Cluster) -> Iterator[ZoneNetwork]:
    """Assigns the nodes to zones, and configures them to reach other zones through the proxy."""
    members = {one.node: one for one in open_cluster(cluster.directory).members}
    settings = {
        node: f'zone = "{zone}"\npreferred = {"true" if zone == PREFERRED else "false"}\n'
        + members[node].config_file.read_text()
        for node, zone in ZONE_OF.items()
    }
    links = []
    for port, (a, b) in enumerate(ROUTES, cluster.port + NODES):
        target = members[b].client if a == CLIENT else members[b].peer
        links.append(Link(peer_link(a, b), ("127.0.0.1", port), (target.host, target.port), framed=False))
        for node in ZONE_OF if a == CLIENT else [a]:
            settings[node] = settings[node].replace(f'\n{b} = "{target}"', f'\n{b} = "127.0.0.1:{port}"')
    for node, text in settings.items():
        members[node].config_file.write_text(text)
    with contextlib.closing(Proxy(links, seed=1, log=cluster.directory / "proxy.log")) as opened:
        yield ZoneNetwork(opened)


class ZoneNetwork:
    """The links between zones and from clients, which are lossy from the start."""

    def __init__(self, links: Proxy) -> None:
        self._network = Network(links)
        self._network.add(links.links, LOSSY)
        self.servers = [f"127.0.0.1:{links.links[client_link(node)].listen[1]}" for node in ZONE_OF]
        """The nodes, as clients reach them."""

    def partitioned(self, zone: str, *, clients: bool) -> contextlib.AbstractContextManager[None]:
        """Nothing passes between ``zone`` and the others, and nothing closes. ``clients`` are cut off from it, too."""
        routes = [(a, b) for a, b in ROUTES if zone in (ZONE_OF.get(a), ZONE_OF[b]) and (clients or a != CLIENT)]
        return self.degraded(Condition(cut=True), routes)

    @contextlib.contextmanager
    def degraded(self, condition: Condition, routes: Sequence[tuple[str, str]] = ROUTES) -> Iterator[None]:
        """Adds ``condition`` to the links ``routes`` during the block."""
        number = self._network.add([peer_link(a, b) for a, b in routes], condition)
        try:
            yield
        finally:
            self._network.remove(number)


async def _run(cluster: Cluster, network: ZoneNetwork, scale: Scale) -> dict[str, Any]:
    leader, figures = await _wait_healthy(cluster), {}
    probe = Probe(network.servers, pause_s=scale.probe_pause_s)
    load = LoadGenerator(network.servers, lines_s=200, tick_s=scale.pick(10, 2))
    subscribers = [Subscriber(network.servers, [], zone=zone) for zone in ZONES]
    async with background(load.run, probe.run, *(subscriber.run for subscriber in subscribers)):
        await probe.wait_more(5)
        if not scale.quick:
            leader, figures["back in the preferred zone after s"] = await _restart_preferred_zone(cluster)
        figures |= await _work(cluster, leader, network, probe, scale.pick(3_600, 2))
        figures |= await _partition_zones(cluster, await _wait_healthy(cluster), network, probe, subscribers, scale)
        await probe.require_seen(subscribers)
    return {**figures, "messages": subscribers[0].last_seq}


async def _restart_preferred_zone(cluster: Cluster) -> tuple[Row, int]:
    """Kills the preferred zone, and starts it again. Returns the leader there, and after how many seconds it leads."""
    for row in await trio.to_thread.run_sync(cluster.rows):
        if row["zone"] == PREFERRED:
            cluster.kill(row)
    leader = await _wait_healthy(cluster)
    began = trio.current_time()
    while leader["zone"] != PREFERRED:
        limit_wait(trio.current_time() - began, RETURN_S_MAX, f"zone {PREFERRED} does not lead")
        await trio.sleep(1.0)
        leader = await _wait_healthy(cluster)
    return leader, round(trio.current_time() - began)


async def _work(cluster: Cluster, leader: Row, network: ZoneNetwork, probe: Probe, seconds: int) -> dict[str, Any]:
    """Runs the load, and then publishes a large batch over throttled links. The leader must not change."""
    begun = len(probe.waits_s)
    await trio.sleep(seconds)
    waits_ms = [1000 * wait for wait in probe.waits_s[begun:]]
    with network.degraded(THROTTLED):
        async with lanyinglog.connect(network.servers) as client:
            await client.publish_many("check.large", LARGE)
    now = await _wait_healthy(cluster)
    terms = now["term"] - leader["term"]
    require_time(not terms, f"{leader['node']} led, and {now['node']} leads {terms} terms later")
    parts = statistics.quantiles(waits_ms, n=100, method="inclusive")
    return {
        "s without an election": seconds,
        "publishes": len(waits_ms),
        "ms p50, p99, most": (round(parts[49]), round(parts[98]), round(max(waits_ms))),
    }


async def _partition_zones(
    cluster: Cluster, leader: Row, network: ZoneNetwork, probe: Probe, subscribers: list[Subscriber], scale: Scale
) -> dict[str, Any]:
    """Cuts off one zone after the other, and begins with the leader's. Every other time, clients can't reach it."""
    rounds, resume_s_max = scale.pick(12, 2), scale.time_limit(RESUME_S_MAX)
    gaps_s: list[float] = []
    seen_s: list[float] = []
    led = 0
    first = ZONES.index(leader["zone"])
    for position in range(rounds):
        zone = ZONES[(first + position) % len(ZONES)]
        led += leader["zone"] == zone
        with network.partitioned(zone, clients=position % 2 == 1):
            cut_at = trio.current_time()
            await probe.wait_begun_and_acked(cut_at)
            for subscriber in subscribers:
                await subscriber.wait_seq(probe.acked[-1][1])
            seen_s.append(trio.current_time() - cut_at)
            gaps_s.append(probe.gap_s(cut_at, trio.current_time()))
        gap_s, read_s = gaps_s[-1], seen_s[-1]
        require_time(gap_s <= resume_s_max, f"writes stopped for {gap_s:.2f} s after a cut", last_s=read_s)
        require_time(read_s <= scale.time_limit(READ_S_MAX), f"a subscriber stalled for {read_s:.1f} s", last_s=read_s)
        leader = await _wait_healthy(cluster)
    return {
        "zones cut off": rounds,
        "with the leader": led,
        "gap s, median and most": (round(statistics.median(gaps_s), 2), round(max(gaps_s), 2)),
        "subscribers went on after s": (round(statistics.median(seen_s), 2), round(max(seen_s), 2)),
    }


async def _wait_healthy(cluster: Cluster) -> Row:
    """The leader, once all nodes run and have caught up."""
    rows = await trio.to_thread.run_sync(cluster.start)
    return next(row for row in rows if row["role"] == "leader")
