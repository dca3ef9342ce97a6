"""Parses and validates node names and addresses, and defines the default ports."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from lanyinglog.errors import ConfigError

CLIENT_PORT = 7420
PEER_PORT_OFFSET = 100
"""The first peer port is the first client port plus this."""
WEB_PORT_OFFSET = 200
"""The same for the first port that speaks HTTP."""
PAGES_PORT_OFFSET = 300
"""The same for the port where ``dev --pages`` serves web pages."""
MQTT_PORT_OFFSET = 400
"""The same for the first MQTT port."""
PUSHER_METRICS_PORT_OFFSET, METRICS_PORT_OFFSET = 490, 500
"""The same for the metrics ports with TLS that ``init`` sets: a pusher's, and that of a node or an edge."""
LOG_PORT_OFFSET = 1_000
"""A node's process of the first log after ``main`` listens at the node's client and peer ports plus this."""
LOG_PORT_STEP = 20
"""What each additional log adds if nodes share a machine, and so have consecutive ports. Otherwise it adds 1."""
PORT_MAX = 65_535
EDGE_PORT_OFFSET = 50
"""In a local cluster, the ports of the first edge are those of the first node plus this."""

ALL_HOSTS = "*"
"""The host of a listen address for all of IPv4 and IPv6. 0.0.0.0 and :: each mean only one of them."""

_NODE_ID = re.compile(r"[a-z0-9-]{1,32}")
_ZERO = re.compile(r"(?:0x)?0+(?:\.(?:0x)?0+){0,3}")  # resolvers read all of these as 0.0.0.0
_HOST = re.compile(r"[A-Za-z0-9_.:%-]{1,253}")


class Address(NamedTuple):
    """A TCP address. In a listen address, port 0 lets the kernel choose."""

    host: str
    port: int

    def shifted(self, offset: int) -> Address:
        return Address(self.host, self.port + offset)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether it can only be reached from this machine. A name other than localhost counts as reachable."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    @property
    def listen_host(self) -> str | None:
        """The host as `socket.getaddrinfo` takes it with ``AI_PASSIVE``."""
        return None if self.host == ALL_HOSTS else self.host

    @property
    def is_wildcard(self) -> bool:
        """Whether it means all addresses of a machine. A node can listen on it, but nobody can connect to it."""
        try:
            found = ipaddress.ip_address(self.host)
        except ValueError:
            return self.host == ALL_HOSTS or _ZERO.fullmatch(self.host) is not None
        return found.is_unspecified or getattr(found, "ipv4_mapped", None) == ipaddress.IPv4Address(0)


CLIENT_LISTEN = Address("127.0.0.1", CLIENT_PORT)
PEER_LISTEN = Address("127.0.0.1", CLIENT_PORT + PEER_PORT_OFFSET)


def names(nodes: Mapping[str, object] | set[str]) -> str:
    """``nodes`` as a sorted, comma-separated list for messages."""
    return ", ".join(sorted(nodes)) or "none"


def parse_node_id(key: str, value: Any) -> str:
    """Returns ``value`` if it is a valid name of a node, or raises `ConfigError`. A name is 1 to 32 of a-z, 0-9 and -,
    because it becomes part of paths and log lines.
    """
    if not isinstance(value, str) or not _NODE_ID.fullmatch(value):
        raise ConfigError(f"{key} must be 1 to 32 of a-z 0-9 -, not {value!r}")
    return value


def parse_address(key: str, value: Any, *, default_port: int | None = None) -> Address:
    """Reads ``host:port``, ``[v6]:port`` or a pair. If there is a default port, ``host`` alone is enough."""
    if isinstance(value, tuple) and len(value) == 2:
        host, port_text = value[0], str(value[1])
    elif isinstance(value, str):
        host, port_text = _split_address(value.strip())
    else:
        raise ConfigError(f"{key} must be host:port, not {value!r}")
    if not port_text and default_port is not None:
        port_text = str(default_port)
    if not _HOST.fullmatch(host) or not re.fullmatch(r"[0-9]{1,5}", port_text) or int(port_text) > 65_535:
        raise ConfigError(f"{key} must be host:port with a port of at most 65535, not {value!r}")
    return Address(host, int(port_text))


def parse_listen_address(key: str, value: Any) -> Address:
    """Reads an address to listen at: ``*:port``, or any that `parse_address` reads."""
    host, port = _split_address(str(value).strip())
    if host != ALL_HOSTS:
        return parse_address(key, value)
    if not re.fullmatch(r"[0-9]{1,5}", port) or not 0 < int(port) <= PORT_MAX:  # with 0, each family would get its own
        raise ConfigError(f"{key} must be *:port with a port from 1 to {PORT_MAX}, not {value!r}")
    return Address(host, int(port))


def check_host(key: str, address: Address) -> None:
    """`ConfigError` for a host that no resolver accepts, because a label is empty or has more than 63 characters. An
    address in a log is dialled by every node forever, so it must be checked before."""
    try:
        address.host.encode("idna")
    except UnicodeError as error:
        raise ConfigError(f"{key} = {address} is not a valid host name: {error}") from error


def _split_address(text: str) -> tuple[str, str]:
    bracketed = re.fullmatch(r"\[([^\]]*)\](?::(.*))?", text)
    if bracketed:
        return bracketed[1], bracketed[2] or ""
    host, _, port = text.partition(":")
    return host, port


def parse_addresses(key: str, value: Any, *, default_port: int | None = None) -> tuple[Address, ...]:
    """Reads ``host:port[,host:port...]``, which must have at least one address."""
    parts = [part for part in str(value).split(",") if part.strip()]
    if not parts:
        raise ConfigError(f"{key} must be host:port[,host:port...], not {value!r}")
    return tuple(parse_address(key, part, default_port=default_port) for part in parts)


def parse_members(key: str, value: Any) -> dict[str, Address]:
    """Reads a table of node -> ``host:port``, or the text ``n1=host:port,n2=host:port``."""
    if isinstance(value, str):
        pairs = [part.partition("=")[::2] for part in value.split(",") if part.strip()]
    elif isinstance(value, Mapping):
        pairs = list(value.items())
    else:
        raise ConfigError(f"{key} must be a table of node = host:port, not {value!r}")
    members: dict[str, Address] = {}
    for node, address in pairs:
        if "_" in node or not isinstance(address, str | tuple):
            raise ConfigError(f"{node!r} is no node of [{key}]: if it is a setting, move it above the first [table]")
        node = parse_node_id(key, node.strip())
        if node in members:
            raise ConfigError(f"{key} names {node} twice")
        members[node] = parse_address(f"{key}.{node}", address)
    return members
