"""Resolves a host, and checks all its addresses. libcurl gets only these, and looks up nothing by itself."""

from __future__ import annotations

import re
import socket
from collections.abc import Awaitable, Callable
from ipaddress import ip_address

import trio

from lanyinglog.push.addresses import AddressPolicy, ForwardProxy, HttpOrigin
from lanyinglog.pusher.http.failures import AddressRefused, HttpFailure

Resolver = Callable[[str], Awaitable[list[str]]]
"""Returns the IP addresses of a host name, or raises `OSError`."""

LOOKUPS_MAX = 256
"""Concurrent DNS lookups: more than there are webhooks, so that a dead name server delays only its own names."""
_NUMERIC = re.compile(r":|(^|\.)[0-9][^.]*\.?$")
"""An address in any notation. No top-level domain begins with a digit."""


class AddressLookup:
    def __init__(self, policy: AddressPolicy, resolver: Resolver | None = None) -> None:
        self._policy = policy
        self._resolver = resolver or self._ask_system
        self._lookups = trio.CapacityLimiter(LOOKUPS_MAX)

    async def resolve(self, origin: HttpOrigin, proxy: ForwardProxy | None = None) -> list[str]:
        """Returns the addresses to connect to: those of ``proxy`` if there is one, and otherwise those of ``origin``,
        all of which the policy must allow.

        The operator has chosen the proxy, so it may be anywhere. Often only it can resolve a public name.
        """
        if proxy is None or origin.scheme != "https" or _NUMERIC.search(origin.host):
            addresses = await self._addresses(origin)
            if refusal := self._policy.refusal(origin, addresses):
                raise AddressRefused(refusal)
        return addresses if proxy is None else await self._addresses(proxy.origin)

    async def _addresses(self, origin: HttpOrigin) -> list[str]:
        try:
            addresses = [str(ip_address(origin.host))]
        except ValueError:
            try:
                addresses = await self._resolver(origin.host)
            except OSError as error:
                raise HttpFailure(f"cannot resolve {origin.host}: {error.strerror or error}") from None
        if not addresses:
            raise HttpFailure(f"cannot resolve {origin.host}: it has no address")
        return addresses

    async def _ask_system(self, host: str) -> list[str]:
        found = await trio.to_thread.run_sync(
            socket.getaddrinfo, host, None, 0, socket.SOCK_STREAM, abandon_on_cancel=True, limiter=self._lookups
        )
        return list(dict.fromkeys(str(address[0]) for *_, address in found))
