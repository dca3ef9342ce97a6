"""The addresses of nodes and links, and the network namespaces behind them.

With isolation, node *i* has the address 10.99.*i*.2 at one end of a veth pair. The other end, 10.99.*i*.1, is in the
suite's own namespace, with the proxy and the clients. So the only route between nodes is through the proxy. Without
isolation, everything is on reserved ports of 127.0.0.1.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from lanyinglog.cli.local.ports import reserve_ports
from suite.network import Link, client_link, http_link, log_link, mqtt_link, peer_link, request_link

CLIENT_PORT, PEER_PORT, PROXY_PORT, CLIENT_PROXY_PORT = 7420, 7520, 7600, 7700
MQTT_PORT, MQTT_PROXY_PORT = 7820, 7900
HTTP_PORT, HTTP_PROXY_PORT = 8120, 8200
REQUEST_PROXY_PORT, LOG_OFFSET = 8000, 1000


@dataclass(frozen=True, slots=True)
class NodeAddresses:
    """One node's addresses. It listens on ``client``, ``peer`` and perhaps ``mqtt`` and ``http``. ``proxies`` maps the
    name of each other node to the proxy address through which this node reaches it."""

    node: str
    client: tuple[str, int]
    peer: tuple[str, int]
    proxies: dict[str, tuple[str, int]]
    client_proxy: tuple[str, int]
    mqtt: tuple[str, int]
    mqtt_proxy: tuple[str, int]
    http: tuple[str, int]
    http_proxy: tuple[str, int]
    log_offsets: tuple[int, ...] = ()
    """For each log besides ``main``, what it adds to the client and peer ports, and to those of their proxies."""
    request_proxies: dict[str, tuple[str, int]] = field(default_factory=dict)
    """Like ``proxies``, for the client ports of ``main``. A follower asks the leader there whether it lags."""


def shifted(address: tuple[str, int], offset: int) -> tuple[str, int]:
    return address[0], address[1] + offset


def plan(nodes: Sequence[str], *, isolated: bool, logs: int = 0) -> tuple[list[NodeAddresses], list[Link]]:
    """The addresses of all nodes, and the links between them and from clients."""
    topology = _isolated(nodes, logs) if isolated else _on_loopback(nodes, logs)
    by_name = {addresses.node: addresses for addresses in topology}
    links = [
        Link(peer_link(addresses.node, other), addresses.proxies[other], by_name[other].peer, True)
        for addresses in topology
        for other in nodes
        if other != addresses.node
    ]
    links += [
        Link(client_link(addresses.node), addresses.client_proxy, addresses.client, False) for addresses in topology
    ]
    links += [
        Link(log_link(link.name, offset), shifted(link.listen, offset), shifted(link.target, offset), link.framed)
        for link in links
        for offset in topology[0].log_offsets
    ]
    links += [Link(mqtt_link(one.node), one.mqtt_proxy, one.mqtt, False) for one in topology]
    links += [Link(http_link(one.node), one.http_proxy, one.http, False) for one in topology]
    links += [
        Link(request_link(one.node, other), proxy, by_name[other].client, False)
        for one in topology
        for other, proxy in one.request_proxies.items()
    ]
    return topology, links


def _isolated(nodes: Sequence[str], logs: int) -> list[NodeAddresses]:
    offsets = tuple(LOG_OFFSET * number for number in range(1, logs + 1))
    topology = []
    for i, node in enumerate(nodes, 1):
        own, hub = f"10.99.{i}.2", f"10.99.{i}.1"
        proxies = {other: (hub, PROXY_PORT + j) for j, other in enumerate(nodes, 1) if other != node}
        requests = {other: (hub, REQUEST_PROXY_PORT + j) for j, other in enumerate(nodes, 1) if other != node}
        client, client_proxy = (own, CLIENT_PORT), ("127.0.0.1", CLIENT_PROXY_PORT + i)
        mqtt = (own, MQTT_PORT), ("127.0.0.1", MQTT_PROXY_PORT + i)
        http = (own, HTTP_PORT), ("127.0.0.1", HTTP_PROXY_PORT + i)
        topology.append(
            NodeAddresses(node, client, (own, PEER_PORT), proxies, client_proxy, *mqtt, *http, offsets, requests)
        )
    return topology


_RESERVED = ExitStack()
"""Holds the ports until this process exits, because nodes are killed and restarted."""


def _on_loopback(nodes: Sequence[str], logs: int) -> list[NodeAddresses]:
    """A row of ports for each node: its client, MQTT and HTTP ports with their proxies, its peer port, and two
    proxies to each other node. Each additional log has as many rows again."""
    count = len(nodes)
    row = 2 * count + 6
    offsets = tuple(count * row * number for number in range(1, logs + 1))
    first = reserve_ports(_RESERVED, range(count * row * (logs + 1)))
    host = "127.0.0.1"
    topology = []
    for i, node in enumerate(nodes):
        base = first + i * row
        ports = {other: (host, base + 6 + j) for j, other in enumerate(nodes)}
        own = ports.pop(node)
        requests = {other: (host, port + count) for other, (_, port) in ports.items()}
        mqtt = (host, base + 2), (host, base + 3)
        http = (host, base + 4), (host, base + 5)
        topology.append(
            NodeAddresses(node, (host, base), own, ports, (host, base + 1), *mqtt, *http, offsets, requests)
        )
    return topology


class Namespaces:
    """The network namespaces of the nodes, if there is isolation. The kernel removes them with the run's processes."""

    def __init__(self, topology: Sequence[NodeAddresses]) -> None:
        self._holders: dict[str, subprocess.Popen[bytes]] = {}
        for i, addresses in enumerate(topology, 1):
            # An idle process keeps the namespace, because the node may die.
            holder = subprocess.Popen(
                ["unshare", "-n", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE
            )
            assert holder.stdout is not None
            holder.stdout.readline()  # now it is in its namespace
            self._holders[addresses.node] = holder
            hub_end, node_end = f"hub{i}", f"node{i}"
            _ip("link", "add", hub_end, "type", "veth", "peer", "name", node_end, "netns", str(holder.pid))
            _ip("addr", "add", f"10.99.{i}.1/24", "dev", hub_end)
            _ip("link", "set", hub_end, "up")
            inside = self.prefix(addresses.node)
            _ip("addr", "add", f"{addresses.client[0]}/24", "dev", node_end, prefix=inside)
            _ip("link", "set", node_end, "up", prefix=inside)
            _ip("link", "set", "lo", "up", prefix=inside)
        self._devices = {addresses.node: (f"hub{i}", f"node{i}") for i, addresses in enumerate(topology, 1)}

    def prefix(self, node: str) -> list[str]:
        """The beginning of a command that is to run in the node's network."""
        return ["nsenter", f"--net=/proc/{self._holders[node].pid}/ns/net", "--"]

    def drop_packets(self, node: str, *, inbound: bool, outbound: bool) -> None:
        """Makes the kernel silently drop every packet to (``inbound``) or from (``outbound``) the node."""
        hub_end, node_end = self._devices[node]
        if inbound:
            _run(["tc", "qdisc", "replace", "dev", hub_end, "root", "pfifo", "limit", "0"])
        if outbound:
            _run([*self.prefix(node), "tc", "qdisc", "replace", "dev", node_end, "root", "pfifo", "limit", "0"])

    def restore_packets(self, node: str) -> None:
        """Lets packets pass again."""
        hub_end, node_end = self._devices[node]
        _run(["tc", "qdisc", "del", "dev", hub_end, "root"], check=False)
        _run([*self.prefix(node), "tc", "qdisc", "del", "dev", node_end, "root"], check=False)

    def close(self) -> None:
        """Ends the holders, and with them the namespaces."""
        for holder in self._holders.values():
            holder.kill()
            holder.wait()
            if holder.stdout is not None:
                holder.stdout.close()


def _ip(*arguments: str, prefix: Sequence[str] = ()) -> None:
    _run([*prefix, "ip", *arguments])


def _run(command: Sequence[str], *, check: bool = True) -> None:
    result = subprocess.run(command, capture_output=True, text=True, check=False, env=dict(os.environ))
    if check and result.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {result.stderr.strip()}")
