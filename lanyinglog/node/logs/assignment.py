"""What a node tells the process of one of its other logs: the log, and settings that derive from the node's own.

The process gets it on standard input, because it has the cluster's secret. It does not read the settings again, so it
can't disagree with its node after a file was edited.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, astuple, dataclass
from pathlib import Path
from typing import Any

from lanyinglog.access.certificates import RULE
from lanyinglog.format.routes import LogRoute, Routes
from lanyinglog.limits import Limits
from lanyinglog.machine.logs import Founding, encode_logs
from lanyinglog.machine.tokens.key import Key
from lanyinglog.net.address import Address
from lanyinglog.net.tls.context import TlsFiles
from lanyinglog.node.settings import NodeConfig

_INHERITED = (
    "node",
    "cluster",
    "feature_level_max",
    "web_open",
    "token_leeway_s",
    "open_network",
    "heartbeat_s",
    "election_timeout_s",
    "zone",
    "log_format",
)
"""The plain settings that all logs of a node share."""


@dataclass(frozen=True, slots=True)
class LogAssignment:
    """What a node tells the process of one of its other logs: which log to run, and with which settings.

    ``parts`` are the routes of the log ``name`` and of its sibling parts. ``founders`` are its members until it has
    stored them. ``main_clients`` are client addresses of ``main``, this node's first. ``rules`` are the rules for
    certificates as the node knows them (`Key.as_dict` by name), or None if it lacks the state of ``main``.
    """

    name: str
    parts: tuple[LogRoute, ...]
    founders: tuple[str, ...]
    retention: Mapping[str, int | None]
    main_clients: tuple[Address, ...]
    config: NodeConfig
    rules: Mapping[str, Any] | None = None
    has_begun: bool = False
    """See `Founding`."""

    @property
    def route(self) -> LogRoute:
        return next(route for route in self.parts if route.name == self.name)

    @property
    def founding(self) -> bytes:
        """The log's first command (`machine.logs`)."""
        return encode_logs("found", self.name, [route.as_dict() for route in self.parts], dict(self.retention))

    def encode(self) -> bytes:
        config = self.config
        settings = {key: getattr(config, key) for key in _INHERITED} | {
            "data": str(config.data),
            "client_listen": config.client_listen,
            "peer_listen": config.peer_listen,
            "peers": config.peers,
            "clients": config.clients,
            "secret": None if config.secret is None else config.secret.hex(),
            "tls": None if config.tls is None else list(map(str, astuple(config.tls))),
            "limits": asdict(config.limits),
        }
        parts = [route.as_dict() for route in self.parts]
        return json.dumps(
            [self.name, parts, self.founders, self.retention, self.main_clients, self.rules, self.has_begun, settings]
        ).encode()

    @classmethod
    def decode(cls, data: bytes) -> LogAssignment:
        name, parts, founders, retention, main_clients, rules, has_begun, settings = json.loads(data)
        converted: dict[str, Any] = {
            "data": Path(settings["data"]),
            **{key: Address(*settings[key]) for key in ("client_listen", "peer_listen")},
            **{
                key: {node: Address(*address) for node, address in settings[key].items()}
                for key in ("peers", "clients")
            },
            "secret": settings["secret"] and bytes.fromhex(settings["secret"]),
            "tls": settings["tls"] and TlsFiles(*map(Path, settings["tls"])),
            "limits": Limits(**settings["limits"]),
        }
        addresses = tuple(Address(*address) for address in main_clients)
        config = NodeConfig(**settings | converted)
        return cls(
            name, tuple(map(LogRoute.of, parts)), tuple(founders), retention, addresses, config, rules, has_begun
        )


def assign(
    config: NodeConfig,
    routes: Routes,
    route: LogRoute,
    founding: Founding,
    *,
    peers: Mapping[str, Address],
    clients: Mapping[str, Address],
    keys: Mapping[str, Key] | None = None,
) -> LogAssignment:
    """Builds the assignment with which a node that has ``config`` runs the log of ``route``. ``peers`` and ``clients``
    are the addresses in ``main``.

    A node that was added later knows the others as the members, and so waits until the log's leader adds it.
    """
    offset, node = route.port_offset, config.node
    first = founding.founders if node in founding.founders else set(route.nodes) - {node}
    peers = {**peers, node: config.peers[node]}
    own = NodeConfig(
        **{key: getattr(config, key) for key in _INHERITED},
        data=config.data,
        client_listen=config.client_listen.shifted(offset),
        peer_listen=config.peer_listen.shifted(offset),
        peers={name: address.shifted(offset) for name, address in peers.items()},
        clients={name: address.shifted(offset) for name, address in clients.items() if name in peers},
        secret=config.secret,
        tls=config.tls,
        limits=config.limits,
    )
    main_clients = tuple(clients[name] for name in sorted(clients, key=lambda name: name != node))
    founders = tuple(sorted(peers.keys() & first))  # one that has left the cluster had left the log before
    rules = None if keys is None else {name: key.as_dict() for name, key in keys.items() if name.startswith(RULE)}
    parts = routes.named(route.base_name)
    return LogAssignment(route.name, parts, founders, founding.retention, main_clients, own, rules, founding.has_begun)
