"""The edges of a local cluster. ``dev`` and ``cluster start`` start them, each in a directory ``e1``, ``e2`` ...::

    e1/edge.toml      its settings; written only if missing, so the user's edits are kept
    e1/edge.log       its standard output and error, appended
    e1/node.pid       its lock and pid file, as in `processes`

A cluster has an edge for each such settings file. The nodes' addresses are passed at each start, since they may change.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import SECRET_FILE, ClusterDirectory, ProcessError, write_whole
from lanyinglog.cli.local.inherited import inherited_settings
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.local.scrape_targets import write_targets
from lanyinglog.edge.settings import PARSERS
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import EDGE_PORT_OFFSET, MQTT_PORT_OFFSET, WEB_PORT_OFFSET, Address
from lanyinglog.process.parsers import OFF
from lanyinglog.process.settings import settings_in

EDGES_MAX = 9
_NAME = re.compile(r"e[1-9]")

Started = list[tuple["LocalEdge", processes.Process]]


@dataclass(frozen=True, slots=True)
class LocalEdge:
    node: str
    directory: Path

    @property
    def data(self) -> Path:
        return self.directory

    @property
    def config_file(self) -> Path:
        return self.directory / "edge.toml"

    @property
    def log_file(self) -> Path:
        return self.directory / "edge.log"

    @property
    def client(self) -> Address | None:
        return self._address("client_listen")

    @property
    def web(self) -> Address | None:
        return self._address("web_listen")

    @property
    def mqtt(self) -> Address | None:
        return self._address("mqtt_listen")

    def _address(self, key: str) -> Address | None:
        found: Address | None = settings_in(self.config_file, PARSERS).get(key)
        return found


def edges_of(cluster: ClusterDirectory) -> list[LocalEdge]:
    names = sorted(file.parent.name for file in cluster.directory.glob("e?/edge.toml"))
    return [LocalEdge(name, cluster.directory / name) for name in names if _NAME.fullmatch(name)]


def set_edge_count(cluster: ClusterDirectory, count: int | None) -> list[LocalEdge]:
    """Gives the cluster the edges e1 to e``count``, and returns them. None changes nothing.

    Others are stopped, and their settings are set aside until the count rises again.
    """
    if count is not None:
        surplus = [edge for edge in edges_of(cluster) if int(edge.node[1:]) > count]
        processes.stop(surplus)
        for edge in surplus:
            edge.config_file.replace(edge.config_file.with_suffix(".off"))
        for number in range(1, count + 1):
            _write_settings(LocalEdge(f"e{number}", cluster.directory / f"e{number}"), cluster)
        write_targets(
            cluster.directory, cluster.name, "edges", [kept.client for kept in edges_of(cluster) if kept.client]
        )
    return edges_of(cluster)


def _write_settings(edge: LocalEdge, cluster: ClusterDirectory) -> None:
    if edge.config_file.exists():
        return
    if (set_aside := edge.config_file.with_suffix(".off")).exists():
        set_aside.replace(edge.config_file)
        return
    first = cluster.members[0]  # n1 may have been removed
    port = first.client.port - int(first.node[1:]) + int(edge.node[1:]) + EDGE_PORT_OFFSET
    while any(existing.client == (first.client.host, port) for existing in edges_of(cluster)):  # see `add_member`
        port += 1
    if port + MQTT_PORT_OFFSET > 65_535:
        raise ConfigError(f"the ports of {edge.node} would exceed 65535: edges need a cluster with a lower --port")
    offsets = {"client_listen": 0, "web_listen": WEB_PORT_OFFSET, "mqtt_listen": MQTT_PORT_OFFSET}
    edge.directory.mkdir(exist_ok=True)
    lines = [
        "# The settings of this edge: see docs/edges.md.",
        f'name = "{edge.node}"',
        *(f'{key} = "{Address(first.client.host, port + offset)}"' for key, offset in offsets.items()),
        *inherited_settings(first.config_file, edge.directory, "edge", Address(first.client.host, port)),
        f'secret_file = "../{SECRET_FILE}"',
    ]
    write_whole(edge.config_file, "\n".join(lines) + "\n")


def start_edges(
    cluster: ClusterDirectory, edges: Sequence[LocalEdge], *, tied: int | None = None, web_origins: str | None = None
) -> Started:
    """Starts those of ``edges`` that are not running. Raises `ProcessError` if another program has a port of theirs.

    An edge whose MQTT port is taken starts without MQTT, as a node does.
    """
    idle = [edge for edge in edges if not is_claimed(edge.data)]
    for edge in idle:
        for role, address in (("client", edge.client), ("web", edge.web)):
            if address is not None and processes.is_taken(address):
                port = f"port {address.port} ({role} port of {edge.node})"
                raise ProcessError(f"{port} is in use: stop the program that has it, or edit {edge.config_file}")
    started = []
    for edge in idle:
        flags: Mapping[str, Any] = {
            "--config": edge.config_file,
            "--server": cluster.servers,
            "--lock-dir": edge.data,
            "--web-origins": web_origins,
            "--mqtt-listen": OFF if edge.mqtt is not None and processes.is_taken(edge.mqtt) else None,
        }
        arguments = [f"{flag}={value}" for flag, value in flags.items() if value is not None]
        started.append((edge, processes.launch(["edge", *arguments], edge, tied=tied)))
    return started


def wait_until_serving(started: Started, *, timeout_s: float) -> None:
    """Waits until each edge listens, which it does once it has its feed. Raises `ProcessError` or `Unavailable`."""
    for edge, process in started:
        if (address := edge.client or edge.web or edge.mqtt) is not None:
            processes.wait_until_ready(edge, process, partial(processes.is_listening, address), timeout_s=timeout_s)
