"""Reads HTTP/1.1 request heads, and sends responses, for `server`.

Bounds (P8): a request head has at most `HEAD_BYTES_MAX`, and a client that stalls a response is disconnected.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from contextlib import suppress
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from os import read, write

import h11
import trio

from lanyinglog.gateway.http.exchange import HEAD_BYTES_MAX, HOST, Exchange, Head
from lanyinglog.gateway.http.headers import combined
from lanyinglog.gateway.http.responses import Refused, Response
from lanyinglog.net.sockets import Socket, receiver_of

PIECE_BYTES = 1 << 18
STALLED_S = 60.0
STALLED_BYTES = 1 << 14
"""A client that accepts less than this in `STALLED_S` is disconnected. A whole response has no deadline, because it may
take long on a slow link.
"""
CLOSE_S_MAX = 10.0
_READ_BYTES = 4_096
_ORIGIN = re.compile(rb"https?://([^/?]*)/?", re.IGNORECASE)
_STATUS_LINES = {status.value: f"HTTP/1.1 {status:d} {status.phrase}" for status in HTTPStatus}
_FIELD_NAME = re.compile(r"""b['"]([A-Za-z][A-Za-z0-9-]{0,39}):""")


def explained(error: h11.RemoteProtocolError) -> Refused:
    """Converts h11's ``error`` into a refusal that says what is wrong, without leaking secrets: h11 quotes the whole
    invalid line, even ``Authorization``.
    """
    status, (kind, _, quoted) = HTTPStatus(error.error_status_hint), str(error).partition(": ")
    if kind == "illegal request line":
        return Refused(status, _request_line_flaw(quoted))
    if kind == "illegal header line":
        name = _FIELD_NAME.search(quoted[:60])
        flaw = _stray_character(quoted) or "is not of the form Name: value"
        return Refused(status, f"{f'the header {name[1]}' if name else 'a header line'} {flaw}")
    return Refused(status, kind if "b'" in quoted or 'b"' in quoted else str(error))


def _request_line_flaw(quoted: str) -> str:
    if " HTTP/" not in quoted:
        return "the request does not begin with a line like GET /v1/status HTTP/1.1: this port speaks HTTP without TLS"
    if stray := _stray_character(quoted):
        return f"the URL {stray}"
    if r"\x" in quoted:
        return "the URL has non-ASCII characters: percent-encode them, as curl -G --data-urlencode does"
    return "the request line must be METHOD URL HTTP/1.1: percent-encode spaces in the URL as %20"


def _stray_character(quoted: str) -> str | None:
    """Describes a stray character that a text file left in a line. ``quoted`` is the line's `repr`."""
    quoted = quoted.replace("\\\\", "")
    if r"\x00" in quoted:
        return "has NUL bytes"
    if r"\r" in quoted:
        return "has a carriage return: if its value comes from a file with CRLF line endings, use tr -d '\\r'"
    return None


async def read_request(stream: trio.SocketStream, exchange: Exchange, *, within_s: float) -> h11.Request | None:
    """Reads the next request head with h11. Returns None if the client disconnects or times out first.

    Raises `Refused` if the head can't be parsed.
    """
    connection, receive, ends_at = exchange.connection, receiver_of(stream), trio.current_time() + within_s
    while (event := _next_head(connection)) is h11.NEED_DATA:
        with trio.move_on_at(ends_at) as timeout:
            data = await receive(_READ_BYTES)
        if timeout.cancelled_caught:
            return None
        start = bytes(data if connection.trailing_data[0] else data.lstrip(b"\r\n"))
        if start or not data:
            connection.receive_data(start)
    return _with_plain_target(event) if isinstance(event, h11.Request) else None


def _next_head(connection: h11.Connection) -> object:
    arrived = connection.trailing_data[0]
    try:
        event = connection.next_event()
    except h11.RemoteProtocolError as error:
        if error.error_status_hint == HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE:
            raise _too_long(arrived) from None
        raise explained(error) from None
    # h11 limits only a head that is incomplete. It takes one of any size whose end has arrived.
    if len(arrived) - len(connection.trailing_data[0]) > HEAD_BYTES_MAX:
        raise _too_long(arrived)
    return event


def _too_long(head: bytes) -> Refused:
    status = HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE
    if b"\n" not in head[:HEAD_BYTES_MAX]:
        status = HTTPStatus.REQUEST_URI_TOO_LONG
    return Refused(status, f"the URL and headers exceed {HEAD_BYTES_MAX} bytes")


def checked_head(request: h11.Request) -> Head:
    """Converts a head of h11. Raises `Refused` for what RFC 9112 forbids (2.3 and 3.2) and h11 accepts."""
    if not request.http_version.startswith(b"1."):
        raise Refused(HTTPStatus.HTTP_VERSION_NOT_SUPPORTED, "this port speaks HTTP/1.1 and HTTP/1.0")
    if any(name == b"host" and not HOST.fullmatch(value.decode("latin-1")) for name, value in request.headers):
        raise Refused(HTTPStatus.BAD_REQUEST, "the header Host must be a host name and an optional port")
    return Head(request.method.decode("ascii"), request.target.decode("ascii"), combined(request.headers))


def _with_plain_target(request: h11.Request) -> h11.Request:
    """Converts an absolute-form target, which some proxies send, to a path. Its host replaces the ``Host`` header (RFC
    9112, 3.2.2).
    """
    found = _ORIGIN.match(request.target)
    if found is None:
        return request
    headers = [(b"host", found[1]), *(header for header in request.headers if header[0] != b"host")]
    target = b"/" + request.target[found.end() :]
    return h11.Request(method=request.method, target=target, headers=headers, http_version=request.http_version)


def read_arrived(socket: Socket) -> bytes:
    """Reads what has already arrived, possibly nothing. Most clients send a request right after connecting, so this
    usually saves a wait and a timer.
    """
    data = b""
    with suppress(OSError):  # no data yet, or an error that `read_request` will see too
        data = read(socket.fileno(), _READ_BYTES)
        if len(data) == _READ_BYTES and b"\r\n\r\n" not in data:  # the admission queue needs the whole head
            data += read(socket.fileno(), HEAD_BYTES_MAX - _READ_BYTES)
    return data


def response_head(status: int, headers: Sequence[tuple[str, str]]) -> h11.Response:
    """The head of a streamed response, whose body h11 frames."""
    return h11.Response(status_code=status, reason=HTTPStatus(status).phrase.encode(), headers=_with_common(headers))


def encoded(response: Response, *, with_body: bool, keeps_alive: bool) -> bytes:
    """Encodes a whole ``response`` as bytes. It needs no framing, and so saves the cost of h11's state machine."""
    headers = [*([] if keeps_alive else [("connection", "close")]), *response.headers]
    if response.status != HTTPStatus.NO_CONTENT:
        headers.append(("content-type", response.content_type))
        if with_body or response.body:  # a handler may skip the body for HEAD, so its length is unknown
            headers.append(("content-length", str(len(response.body))))
    lines = list(map(": ".join, _with_common(headers)))
    if not ((text := "".join(lines)).isascii() and text.isprintable()):
        raise trio.BrokenResourceError("a header of the response has a character that HTTP forbids")
    head = "\r\n".join([_STATUS_LINES[response.status], *lines, "\r\n"]).encode()
    return head + response.body if with_body else head


def _with_common(headers: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Returns ``headers`` with ``Date`` added, and ``Cache-Control: no-store`` unless they have that header.

    Without Cache-Control a cache may guess a freshness lifetime (RFC 9111, 4.2.2), and serve old messages as the
    newest.
    """
    no_store = [] if "cache-control" in dict(headers) else [("cache-control", "no-store")]
    return [*headers, ("date", _date(int(time.time()))), *no_store]


@lru_cache(maxsize=1)
def _date(second: int) -> str:
    return formatdate(second, usegmt=True)


def write_at_once(socket: Socket, data: bytes) -> bytes:
    """Writes as much of ``data`` as ``socket`` takes without waiting, and returns the rest for `send_in_pieces`. The
    kernel takes most responses whole.
    """
    try:
        return data[write(socket.fileno(), data[:PIECE_BYTES]) :]
    except OSError:
        return data


async def wait_closed(stream: trio.SocketStream) -> None:
    """Ends the output, and waits up to `CLOSE_S_MAX` for the client to close."""
    await stream.send_eof()
    with trio.move_on_after(CLOSE_S_MAX):
        while await stream.receive_some(_READ_BYTES):
            pass  # closing with unread input would make the kernel discard unsent output


async def send_in_pieces(stream: trio.SocketStream, data: bytes) -> None:
    """Sends ``data``. Raises `trio.BrokenResourceError` if the client has disconnected or stalls."""
    rest, owed = memoryview(data), STALLED_BYTES
    with trio.move_on_after(STALLED_S) as timeout:
        while rest:
            try:
                taken = await stream.socket.send(rest[:PIECE_BYTES])
            except OSError as error:
                raise trio.BrokenResourceError(f"socket connection broken: {error}") from error
            rest, owed = rest[taken:], owed - taken
            if rest and owed <= 0:
                timeout.deadline, owed = trio.current_time() + STALLED_S, STALLED_BYTES
    if timeout.cancelled_caught:
        raise trio.BrokenResourceError(f"the client read less than {STALLED_BYTES} bytes in {STALLED_S:g} s")
