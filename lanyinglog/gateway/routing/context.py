"""`Context`: what all requests of a web port share."""

from __future__ import annotations

import hmac
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

import trio

from lanyinglog.gateway.dashboard.overview import Overview
from lanyinglog.gateway.dashboard.push_overview import PushOverview
from lanyinglog.gateway.http import origin_check
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.tls.context import Tls
from lanyinglog.net.websocket import Keepalive
from lanyinglog.session.context import ServerContext
from lanyinglog.session.internal_client import InternalClient
from lanyinglog.session.lazy_tasks import TasklessConnections
from lanyinglog.session.registry import ClientRegistry


@dataclass(slots=True)
class Context:
    reader: ReadableLog
    client: InternalClient
    overview: Overview
    server: ServerContext
    keepalive: Keepalive
    registry: ClientRegistry
    """The HTTP connections. WebSocket sessions are in the registry of ``server``."""
    taskless: TasklessConnections
    nursery: trio.Nursery
    tls: Tls | None = None
    web_origins: Collection[str] = ()
    secret: bytes = b""
    """The cluster secret, which no user knows."""
    proxy_hops: int = 1
    """How many trusted proxies each request has passed."""
    bodies: Counter[str] = field(default_factory=Counter)
    """Request body bytes in memory, by client network."""
    responses: Counter[str] = field(default_factory=Counter)
    """The same for large responses."""
    parsing: WeakValueDictionary[str, trio.Lock] = field(default_factory=WeakValueDictionary)
    """By client network. Each has one body at a time in the queue of `PARSERS`."""
    push_overview: PushOverview = field(init=False)
    keyed_mac: hmac.HMAC = field(init=False)
    """Under ``secret``. A copy is cheaper than a new one."""

    def __post_init__(self) -> None:
        self.push_overview = PushOverview(self.client)
        self.keyed_mac = hmac.new(self.secret, digestmod="sha256")

    @property
    def origins(self) -> Collection[str]:
        """The allowed origins: those in ``web_origins``, and the dashboards of other members."""
        return (*self.web_origins, *origin_check.origins_of(self.server.web_addresses()))
