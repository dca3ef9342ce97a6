"""The HTTP handshake that turns a connection into a `net.websocket.WebSocket`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from http import HTTPStatus

import trio
from wsproto.utilities import generate_accept_token

from lanyinglog.errors import BadRequest
from lanyinglog.gateway.http.exchange import parse_plain
from lanyinglog.gateway.http.responses import Refused
from lanyinglog.net.sockets import Plain, detached
from lanyinglog.net.websocket import SUBPROTOCOL, WebSocket

_ACCEPTED = (
    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Protocol: %s\r\nSec-WebSocket-Accept: %s\r\n\r\n"
)
_KEY = re.compile(r"[A-Za-z0-9+/]{22}==")


def parse_upgrade(data: bytes) -> Mapping[str, str] | None:
    """The headers of a plain WebSocket handshake, as browsers send it. None if ``data`` is anything else."""
    if not data.startswith(b"GET /ws ") or (plain := parse_plain(data)) is None:
        return None
    head, start, stop = plain
    return head.headers if start == stop == len(data) else None


def accepted(
    socket: trio.SocketStream | Plain, headers: Mapping[str, str], early: bytes, subprotocol: str = SUBPROTOCOL
) -> WebSocket:
    """Completes the handshake, and returns a WebSocket that owns ``socket``. ``early`` is data that followed the
    request.

    Raises `BadRequest` for an invalid handshake, and `trio.BrokenResourceError` if the client has disconnected.
    """
    key = headers.get("sec-websocket-key", "")
    if "upgrade" not in _tokens(headers, "connection") or "websocket" not in _tokens(headers, "upgrade"):
        raise BadRequest("this URL accepts only WebSocket connections")
    if headers.get("sec-websocket-version") != "13":
        raise Refused(HTTPStatus.BAD_REQUEST, "Sec-WebSocket-Version must be 13", [("sec-websocket-version", "13")])
    if not _KEY.fullmatch(key):
        raise BadRequest("Sec-WebSocket-Key must be 16 bytes in base64")
    if subprotocol not in _tokens(headers, "sec-websocket-protocol"):
        raise BadRequest(f"request the subprotocol {subprotocol}")
    if early:
        raise BadRequest("wait for the handshake response before you send data")
    plain = detached(socket) if isinstance(socket, trio.SocketStream) else socket
    browser = WebSocket(plain, in_pieces=subprotocol == SUBPROTOCOL)
    if subprotocol != SUBPROTOCOL:
        browser.is_pinged = False
    browser.send_handshake(_ACCEPTED % (subprotocol.encode(), generate_accept_token(key.encode("latin-1"))))
    return browser


def _tokens(headers: Mapping[str, str], name: str) -> list[str]:
    return [token.strip().lower() for token in headers.get(name, "").split(",")]
