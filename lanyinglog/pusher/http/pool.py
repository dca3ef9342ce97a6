"""The pool of outbound HTTP connections, for webhooks and providers.

Connections are kept for each *lane* and origin. Lanes share nothing, so a bulk send never delays an urgent one, nor a
dead webhook another. TLS negotiates the protocol. HTTP/1.1 opens a connection for each concurrent request,
so callers bound their concurrency. Redirects are not followed, and a proxy is used only if the caller names it.

httpx costs 10 to 20 times the CPU for a request, and would resolve a name again after its addresses have been checked.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from lanyinglog.push.addresses import AddressPolicy, ForwardProxy, HttpOrigin, parse_url
from lanyinglog.push.http import HttpRequest, HttpResponse
from lanyinglog.pusher.http.authorities import TrustedAuthorities, find_authorities
from lanyinglog.pusher.http.connections import OriginConnections
from lanyinglog.pusher.http.failures import AddressRefused, HttpFailure, HttpTimeout
from lanyinglog.pusher.http.lookup import AddressLookup, Resolver

TIMEOUT_S = 15.0
RESOLVED_S = 30.0
"""After this long, a request looks up its host again."""


@asynccontextmanager
async def open_pool(
    policy: AddressPolicy, *, ca_file: Path | None = None, resolver: Resolver | None = None
) -> AsyncIterator[HttpPool]:
    """A pool that connects only where ``policy`` allows. Raises `ConfigError` if ``ca_file`` holds no certificate."""
    try:
        with find_authorities(ca_file) as authorities:
            async with trio.open_nursery() as nursery:
                yield HttpPool(AddressLookup(policy, resolver), authorities, nursery)
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        if len(group.exceptions) > 1:
            raise
        raise group.exceptions[0] from group.exceptions[0].__cause__  # the caller has opened no nursery


class HttpPool:
    """Sends requests over reused connections. Created by `open_pool`. Tasks may share it."""

    def __init__(self, lookup: AddressLookup, authorities: TrustedAuthorities, nursery: trio.Nursery) -> None:
        self._lookup, self._authorities, self._nursery = lookup, authorities, nursery
        self._origins: dict[tuple[str, HttpOrigin], OriginConnections] = {}

    async def request(
        self,
        request: HttpRequest,
        *,
        timeout: float = TIMEOUT_S,
        lane: str = "",
        proxy: ForwardProxy | None = None,
        kept_s: float = 0.0,
    ) -> HttpResponse:
        """Sends ``request``, and returns the response, whatever its status. Raises `HttpFailure` if there is none
        within ``timeout`` seconds, and its subclass `AddressRefused` if the URL is malformed or forbidden.

        All requests of a lane must name the same ``proxy``. Connections to an address that the host no longer has
        are replaced, but not in their first ``kept_s`` seconds.
        """
        try:
            origin, target = parse_url(request.url)
        except ValueError as error:
            raise AddressRefused(str(error)) from None
        await trio.lowlevel.checkpoint_if_cancelled()
        deadline = trio.current_time() + timeout
        while (now := trio.current_time()) < deadline:
            connections = self._connections(lane, origin, proxy)
            # While one request looks the host up again, the others go on with the addresses that were checked before.
            if connections.addresses and now - connections.resolved_at < RESOLVED_S:
                if (response := await connections.exchange(request, target, deadline)) is not None:
                    return response
                break
            with trio.move_on_at(deadline):
                await self._resolve(origin, connections)
            if connections.has_moved(kept_s):  # libcurl reuses a connection by its host's name, whatever its address
                connections.close_when_idle()
                successor = self._connections(lane, origin, proxy)
                successor.connect_to(connections.addresses)
                successor.resolved_at = connections.resolved_at
        raise HttpTimeout(f"no response from {origin.authority} in {timeout:g} s")

    def close_lanes(self, prefix: str) -> None:
        """Closes the connections of the lanes that begin with ``prefix``, each as soon as it has no request."""
        for (lane, _), connections in self._origins.items():
            if lane.startswith(prefix):
                connections.close_when_idle()

    def _connections(self, lane: str, origin: HttpOrigin, proxy: ForwardProxy | None) -> OriginConnections:
        connections = self._origins.get((lane, origin))
        if connections is None or connections.is_closing:
            try:
                connections = self._origins[lane, origin] = OriginConnections(origin, self._authorities, proxy)
            except OSError as error:
                raise HttpFailure(f"cannot connect to {origin.authority}: {error.strerror}") from None
            self._nursery.start_soon(self._keep, lane, origin, connections)
        return connections

    async def _keep(self, lane: str, origin: HttpOrigin, connections: OriginConnections) -> None:
        try:
            await connections.run()
        finally:
            if self._origins.get((lane, origin)) is connections:
                del self._origins[lane, origin]

    async def _resolve(self, origin: HttpOrigin, connections: OriginConnections) -> None:
        """Looks up the checked addresses of ``origin``, and gives them to ``connections``. Tasks that come meanwhile
        share the outcome. A lock would let only one go on in each pass of the loop.
        """
        if connections.lookup_ended is not None:
            await connections.lookup_ended.wait()
        else:
            ended = connections.lookup_ended = trio.Event()
            connections.resolved_at, connections.lookup_failure = trio.current_time(), None
            try:
                connections.connect_to(await self._lookup.resolve(origin, connections.proxy))
            except HttpFailure as failure:
                connections.lookup_failure = failure
                if isinstance(failure, AddressRefused):  # otherwise the earlier addresses outlast their name server
                    connections.connect_to(())
            finally:
                connections.resolved_at, connections.lookup_ended = trio.current_time(), None
                ended.set()
        if (cause := connections.lookup_failure) is not None and not connections.addresses:
            raise type(cause)(*cause.args)
