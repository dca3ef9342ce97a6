"""Decides where the pusher may connect, which prevents server-side request forgery (SSRF).

Other people choose the URLs of webhooks and of Web Push subscriptions. So the pusher connects only with HTTPS and only
to public addresses, unless its own settings allow a network. The pool resolves a name, passes *all* its addresses to
`AddressPolicy.refusal`, and connects to one of those very addresses. So a second DNS answer can't change the target.

`ipaddress.is_global` is not enough: it passes multicast, and private IPv4 addresses inside NAT64 and 6to4 ones. The
lists below follow IANA's registries of special-purpose addresses.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import NamedTuple, Self

URL_CHARACTERS_MAX = 2_048
LOOPBACK = ("127.0.0.0/8", "::1/128")
"""The networks that a pusher on a developer's machine allows."""

_NOT_PUBLIC_V4 = tuple(
    IPv4Network(network)
    for network in (
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",  # carrier-grade NAT
        "127.0.0.0/8",
        "168.63.129.16/32",  # Azure's host agent, although the address is a public one
        "169.254.0.0/16",  # link-local, with the metadata services of clouds
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.0.2.0/24",
        "192.88.99.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "198.51.100.0/24",
        "203.0.113.0/24",
        "224.0.0.0/3",  # multicast, reserved and broadcast
    )
)
_GLOBAL_UNICAST = IPv6Network("2000::/3")
_NOT_PUBLIC_V6 = tuple(IPv6Network(network) for network in ("2001::/23", "2001:db8::/32", "2002::/16", "3fff::/20"))
_NAT64 = IPv6Network("64:ff9b::/96")

_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#]*)([^#]*)(#.*)?", re.DOTALL)
_AUTHORITY = re.compile(r"(?:\[([0-9A-Fa-f:.]+)\]|([^:\[\]]*))(?::([0-9]{1,5}))?")
_HOST_NAME = re.compile(r"(?:[a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}\.?")
_NOT_IN_TARGET = re.compile(r"[^!-~]|\\")
_PROXY = re.compile(r"http://(?:([!-~]+)@)?([^/@]+:[0-9]+)/?")
_PORTS = {"http": 80, "https": 443}


class HttpOrigin(NamedTuple):
    """Where a URL leads. ``host`` is ASCII in lower case, and an IPv6 address has no brackets."""

    scheme: str
    host: str
    port: int

    @property
    def authority(self) -> str:
        """The value of the ``Host`` header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == _PORTS[self.scheme] else f"{host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"


class HttpUrl(NamedTuple):
    """A parsed URL. ``target`` is its path and query."""

    origin: HttpOrigin
    target: str


@lru_cache(maxsize=16)  # provider, circuit breaker and pool each parse the URL of a request
def parse_url(url: str) -> HttpUrl:
    """Parses an absolute HTTP or HTTPS URL. `ValueError` names the cause, but not the path, which may be secret."""
    if len(url) > URL_CHARACTERS_MAX:
        raise ValueError(f"a URL has at most {URL_CHARACTERS_MAX:,} characters, not {len(url):,}")
    parts = _URL.fullmatch(url)
    if parts is None:
        raise ValueError("a URL begins with https://")
    scheme, authority, target, fragment = parts.groups()
    origin = _parse_origin(scheme.lower(), authority)
    if fragment is not None:
        raise ValueError("the URL has a fragment (#), which is never sent: remove it, or write %23")
    if found := _NOT_IN_TARGET.search(target):
        raise ValueError(f"the URL contains {found[0]!r}: percent-encode it")
    return HttpUrl(origin, target if target.startswith("/") else "/" + target)


@lru_cache(maxsize=1_024)
def _parse_origin(scheme: str, authority: str) -> HttpOrigin:
    if scheme not in _PORTS:
        raise ValueError(f"a URL begins with https://, not {scheme:.20}://")
    if "@" in authority:
        raise ValueError("the URL has a user name or password before its host: remove it")
    parts = _AUTHORITY.fullmatch(authority)
    if parts is None:
        raise ValueError(f"{authority!r:.99} is not a host with an optional port")
    port = _PORTS[scheme] if parts[3] is None else int(parts[3])
    if not 0 < port < 1 << 16:
        raise ValueError(f"a port is 1 to 65535, not {port}")
    return HttpOrigin(scheme, str(IPv6Address(parts[1])) if parts[1] else _host_name(parts[2]), port)


def _host_name(host: str) -> str:
    if not host:
        raise ValueError("the URL has no host")
    name = host.lower()
    if not host.isascii():
        import idna  # its tables are large, and few hosts need them

        try:
            name = idna.encode(host, uts46=True).decode()
        except ValueError:
            name = ""
    if len(name) > 253 or not _HOST_NAME.fullmatch(name):
        raise ValueError(f"{host!r:.99} is not a host name")
    return name


@dataclass(frozen=True, slots=True)
class ForwardProxy:
    """An HTTP proxy that opens tunnels. ``login`` is ``USER:PASSWORD``, percent-encoded, or empty."""

    origin: HttpOrigin
    login: str = field(repr=False)

    @classmethod
    def parse(cls, url: object) -> Self:
        """Parses the URL of a proxy. `ValueError` quotes nothing, because any part of a malformed URL may be the
        password.
        """
        if parts := _PROXY.fullmatch(str(url)):
            with suppress(ValueError):
                return cls(_parse_origin("http", parts[2]), parts[1] or "")
        raise ValueError("a proxy is http://HOST:PORT, or http://USER:PASSWORD@HOST:PORT with both percent-encoded")

    def __str__(self) -> str:
        return f"{self.origin}{':80' * (self.origin.port == 80)}"  # libcurl's default for a proxy is 1080


def is_public(address: IPv4Address | IPv6Address) -> bool:
    """Whether ``address`` is a unicast address on the Internet. One for NAT64 counts as its IPv4 address."""
    if isinstance(address, IPv4Address):
        return not any(address in network for network in _NOT_PUBLIC_V4)
    if address in _NAT64:
        return is_public(IPv4Address(address.packed[-4:]))
    return address in _GLOBAL_UNICAST and not any(address in network for network in _NOT_PUBLIC_V6)


@dataclass(frozen=True, slots=True)
class AddressPolicy:
    """Decides where the pusher may connect: by HTTPS to public addresses, and by both HTTP and HTTPS to the ``allowed``
    networks.
    """

    allowed: tuple[IPv4Network | IPv6Network, ...] = ()

    @classmethod
    def of(cls, networks: Iterable[str]) -> Self:
        """The policy that allows ``networks``, such as ``10.1.0.0/16``. `ValueError` names one that is malformed."""
        return cls(tuple(ip_network(network) for network in networks))

    def refusal(self, origin: HttpOrigin, addresses: Iterable[str]) -> str | None:
        """Why the pusher must not connect to ``origin``, whose host resolves to ``addresses``. None if it may."""
        for text in addresses:
            address = ip_address(text)
            if isinstance(address, IPv6Address) and address.ipv4_mapped:
                address = address.ipv4_mapped
            if any(address in network for network in self.allowed):
                continue
            if not is_public(address):
                subject = text if text == origin.host else f"{origin.host} resolves to {text}, which"
                return f"{subject} is not a public address: add its network to the pusher's allow_networks"
            if origin.scheme != "https":
                return f"{origin} is not encrypted: use https://, or add its network to the pusher's allow_networks"
        return None
