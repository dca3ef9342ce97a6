"""The settings of an edge. They are given like a node's, and most are the same (`process.port_settings`)."""

from __future__ import annotations

import re
import socket
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from lanyinglog.errors import ConfigError
from lanyinglog.limits import Limits
from lanyinglog.net.address import CLIENT_LISTEN, CLIENT_PORT, Address, check_host, parse_addresses, parse_node_id
from lanyinglog.process import settings
from lanyinglog.process.parsers import parse_address_or_off, parse_switch
from lanyinglog.process.port_settings import OPEN_NETWORK_KEY, PORT_PARSERS, PortSettings, check_distinct, take_shared
from lanyinglog.process.settings import ENVIRONMENT_PREFIX, TLS_KEYS

PROCESSES_MAX = 256
NAME_CHARACTERS_MAX = 28
"""Leaves room for the number of a process within the 32 characters of a node's name."""
LIMITS = {"connections_max": 25_000, "hot_cache_bytes_max": 64 << 20}
"""The defaults that differ from a node's. Like all limits, they count for each process."""
LISTEN_KEYS = ("client_listen", "web_listen", "mqtt_listen", "mqtt_tls_listen")
"""The ports that the processes share."""
METRICS_KEYS = ("metrics_listen", "metrics_tls_listen")
SERVER_VARIABLE = f"{ENVIRONMENT_PREFIX}SERVER"
"""Names the nodes if nothing else does, as it does for all other commands."""


@dataclass(frozen=True, slots=True)
class EdgeConfig(PortSettings):
    """The valid settings of one edge. ``servers`` are client addresses of nodes, from which it learns the others."""

    servers: tuple[Address, ...]
    name: str = ""
    client_listen: Address | None = CLIENT_LISTEN
    processes: int = 1
    slow_link: bool = False
    limits: Limits = field(default_factory=lambda: Limits(**LIMITS), kw_only=True)

    def __post_init__(self) -> None:
        if not self.shared_ports:
            raise ConfigError(f"this edge would serve nobody: set one of {', '.join(LISTEN_KEYS)}")
        check_distinct(self.shared_ports | self.metrics_ports)
        self._check_servers()
        self.check_ports(client_listen=self.client_listen)
        if self.slow_link and (self.processes > 1 or self.mqtt_listen or self.mqtt_tls_listen):
            raise ConfigError("an edge with slow_link has one process, and no MQTT port: connect devices to the nodes")
        if self.processes > 1 and not balances_ports():
            raise ConfigError(
                f"processes = {self.processes} needs a kernel that spreads the connections of a port over processes "
                f"(SO_REUSEPORT on Linux), and this {sys.platform} does not: run several edges behind a load balancer"
            )

    @property
    def shared_ports(self) -> dict[str, Address]:
        return self.addresses(LISTEN_KEYS)

    @property
    def metrics_ports(self) -> dict[str, Address]:
        """The addresses of the metrics ports that are on, by the key of their setting. Only the main process serves
        these.
        """
        return self.addresses(METRICS_KEYS)

    def bound_to(self, ports: Mapping[str, Any]) -> EdgeConfig:
        """These settings with the addresses in ``ports``, and by default named after the host and the first port."""
        host = re.sub(r"[^a-z0-9-]", "-", socket.gethostname().partition(".")[0].lower()) or "edge"
        name = f"{host}-{next(iter(ports.values())).port}"[-NAME_CHARACTERS_MAX:]  # similar hosts differ at their ends
        return replace(self, name=self.name or name.lstrip("-"), **ports)

    def _check_servers(self) -> None:
        for address in self.servers:
            check_host("servers", address)
            if address == self.client_listen:
                raise ConfigError(f"servers and client_listen both have {address}: give the edge another port, or off")
            if not address.is_loopback and self.tls is None and not self.open_network:
                raise ConfigError(
                    f"servers has {address}, and all messages would cross the network unencrypted: set "
                    f"{', '.join(TLS_KEYS)}, or accept that with {OPEN_NETWORK_KEY}"
                )


def balances_ports() -> bool:
    """Whether processes can share a port evenly. macOS has SO_REUSEPORT too, but gives all connections to one."""
    return sys.platform == "linux" and hasattr(socket, "SO_REUSEPORT")


def _parse_name(key: str, value: Any) -> str:
    if len(name := parse_node_id(key, value)) > NAME_CHARACTERS_MAX:
        raise ConfigError(f"{key} may have {NAME_CHARACTERS_MAX} characters, not {len(name)}")
    return name


def _parse_servers(key: str, value: Any) -> tuple[Address, ...]:
    parts = value if isinstance(value, list) else [value]
    if not all(isinstance(part, str) for part in parts):
        raise ConfigError(f"{key} must be a list of host:port, not {value!r}")
    return parse_addresses(key, ",".join(parts), default_port=CLIENT_PORT)


def _parse_processes(key: str, value: Any) -> int:
    if not re.fullmatch("[0-9]{1,3}", str(value)) or not 1 <= int(value) <= PROCESSES_MAX:
        raise ConfigError(f"{key} must be 1 to {PROCESSES_MAX}, not {value!r}")
    return int(value)


PARSERS: settings.Parsers = {
    "name": _parse_name,
    "servers": _parse_servers,
    **PORT_PARSERS,
    **dict.fromkeys(LISTEN_KEYS, parse_address_or_off),
    "processes": _parse_processes,
    "slow_link": parse_switch,
}


def load_edge_config(
    file: Path | None = None, *, environ: Mapping[str, str] | None = None, flags: Mapping[str, Any] | None = None
) -> EdgeConfig:
    """Loads ``file``, overridden by ``environ`` and then by ``flags``. Raises `ConfigError`."""
    environ = environ or {}
    found, sources = settings.gather(PARSERS, file, environ, flags or {})
    try:
        if "servers" not in found and environ.get(SERVER_VARIABLE):
            sources["servers"] = SERVER_VARIABLE
            found["servers"] = _parse_servers(SERVER_VARIABLE, environ[SERVER_VARIABLE])
        if "servers" not in found:
            raise ConfigError(f"servers is not set (--server, {SERVER_VARIABLE}, or servers = [...] in --config)")
        found = LIMITS | found
        shared = take_shared(found)
        return EdgeConfig(**found, **shared, sources=sources)
    except ConfigError as error:
        raise ConfigError(error.message + settings.set_by_variables(sources)) from None
