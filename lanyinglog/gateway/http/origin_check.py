"""Host and origin checks (CORS), applied to a request before anything else.

An open node, which needs no token, is bound to loopback. But any web site can send requests there through its visitor's
browser. Headers that a page can't forge identify such requests:

- ``Host`` is the name that the browser resolved. It exposes a site that points its own name at 127.0.0.1 (DNS
  rebinding).
- ``Origin`` and ``Sec-Fetch-Site`` identify the page that sends the request. Programs such as curl send neither.

A node that requires tokens is not exposed in this way, because browsers never add a token by themselves.

``web_origins`` lists the allowed origins, which get CORS headers. The dashboards of other members on this machine are
allowed too, so that a page can fail over when its own node is down. Browsers don't tell a page why CORS failed, so
`server` logs the reason.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache

from lanyinglog.errors import ConfigError
from lanyinglog.net.address import parse_address

_READABLE = ("access-control-expose-headers", "etag, retry-after, row-seq, www-authenticate")
_PREFLIGHT = (
    ("access-control-allow-methods", "GET, POST, PUT, DELETE"),
    (
        "access-control-allow-headers",
        "authorization, content-encoding, content-type, idempotency-key, if-match, if-none-match, last-event-id,"
        " traceparent, tracestate, x-idempotency-key",
    ),
    ("access-control-allow-private-network", "true"),
    ("access-control-max-age", "600"),
)
_PROXY_HEADERS = frozenset(
    {"forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"}
)


def is_forwarded(headers: Mapping[str, str]) -> bool:
    """Whether a proxy has marked the request. Header names are in lower case."""
    return not _PROXY_HEADERS.isdisjoint(headers)


def with_localhost(members: Iterable[str]) -> list[str]:
    """The addresses of ``members``, with both 127.0.0.1 and localhost for loopback."""
    return [name for member in members for name in sorted({member, member.replace("127.0.0.1", "localhost")})]


@lru_cache(maxsize=8)
def origins_of(members: tuple[str, ...]) -> tuple[str, ...]:
    """The origins of those ``members`` that are on this machine. A page fetched over the network without TLS may have
    been tampered with.
    """
    return tuple(f"http://{name}" for name in with_localhost(members) if parse_address("web", name).is_loopback)


@lru_cache(maxsize=64)
def _is_local(host: str) -> bool:
    try:
        return parse_address("Host", host, default_port=80).is_loopback
    except ConfigError:
        return False


def why_refused(headers: Mapping[str, str], allowed: Collection[str] = ()) -> str | None:
    """Why an open node rejects the request, or None if it is allowed. Header names and the allowed origins in
    ``allowed`` are in lower case.
    """
    host = headers.get("host", "").lower()
    if not _is_local(host):
        return "this node only answers to localhost and 127.0.0.1: use one of them in the URL"
    origin = headers.get("origin", f"http://{host}").lower()
    if origin in allowed:
        return None
    if origin != f"http://{host}":
        return _not_listed(origin)
    if headers.get("sec-fetch-mode") == "navigate" and "origin" not in headers:
        return None  # a followed link: the linking page can't read the response
    if headers.get("sec-fetch-site", "none") not in ("none", "same-origin"):
        return "cross-site request rejected: open the URL directly"
    return None


def _not_listed(origin: str) -> str:
    return f"origin {origin:.99} is not allowed (CORS): add it to the node's web_origins to allow it"


def why_unreadable(headers: Mapping[str, str], allowed: Collection[str]) -> str | None:
    """Why the browser will block the response under CORS, or None if it won't. This is for nodes that require tokens,
    and so answer any origin. WebSockets are not subject to CORS.
    """
    origin = headers.get("origin", "").lower()
    if not origin or origin in allowed or "sec-websocket-key" in headers:
        return None
    # A proxy may rewrite Host, and browsers send Sec-Fetch-Site to it only over HTTPS, so either one suffices.
    is_own = origin.partition("://")[2] == headers.get("host", "").lower()
    return None if is_own or headers.get("sec-fetch-site") == "same-origin" else _not_listed(origin)


def cors_headers(
    headers: Mapping[str, str], allowed: Collection[str], *, is_preflight: bool = False
) -> list[tuple[str, str]]:
    """The CORS headers for an origin in ``allowed``. ``is_preflight`` selects those of a preflight response."""
    origin = headers.get("origin", "")
    if origin.lower() not in allowed:
        return []
    return [("access-control-allow-origin", origin), ("vary", "origin"), *(_PREFLIGHT if is_preflight else [_READABLE])]
