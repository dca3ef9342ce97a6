"""Parses one HTTP/1.1 request. No I/O.

Most requests are *plain*: the head arrives whole and has only one reading, and the body is short and of known length.
They are parsed here, in a tenth of h11's time. h11 parses all others, and words every refusal. It also takes over a
plain request whose handler streams or switches the protocol, so no handler knows which parser it has.
"""

from __future__ import annotations

import re
from contextlib import suppress
from http import HTTPStatus
from typing import NamedTuple

import h11

HEAD_BYTES_MAX = 16 << 10
PLAIN_BODY_BYTES_MAX = 32 << 10
HOST = re.compile(r"(?:\[[0-9A-Za-z:.%_~-]+\]|[0-9A-Za-z._~%!$&'()*+,;=-]*)(?::[0-9]*)?")
_PLAIN = re.compile(
    r"(GET|POST|PUT|DELETE) (/[!-~]*) HTTP/1\.1((?:\r\n[-\w]+: [!-~\x80-\xff][ -~\x80-\xff]*(?<! ))+)", re.ASCII
)


class Head(NamedTuple):
    """The head of a request. Names of ``headers`` are in lower case."""

    method: str
    target: str
    headers: dict[str, str]


def parse_plain(data: bytes) -> tuple[Head, int, int] | None:
    """The head with which ``data`` begins, and where its body starts and stops. None unless the request is plain."""
    end = data.find(b"\r\n\r\n", 0, HEAD_BYTES_MAX)
    if end < 0 or (found := _PLAIN.fullmatch(data[:end].decode("latin-1"))) is None:
        return None
    headers, lines = {}, found[3][2:].split("\r\n")
    for line in lines:
        name, _, value = line.partition(": ")
        headers[name.lower()] = value
    if len(headers) < len(lines) or "transfer-encoding" in headers or "expect" in headers:
        return None
    if "host" not in headers or not HOST.fullmatch(headers["host"]):
        return None
    length = headers.get("content-length", "0")
    if not (length.isdecimal() and len(length) < 10 and int(length) <= PLAIN_BODY_BYTES_MAX):
        return None
    return Head(found[1], found[2], headers), end + 4, end + 4 + int(length)


class Exchange:
    """The protocol state of the request that begins with ``arrived``, and of its response."""

    __slots__ = ("_at", "_data", "_h11", "_start", "_stop", "has_read_body", "plain_head")

    def __init__(self, arrived: bytes) -> None:
        # Some clients send a blank line after a body, which servers should ignore (RFC 9112, 2.2) but h11 rejects.
        self._data = arrived.lstrip(b"\r\n")
        self.plain_head: Head | None
        self.plain_head, self._start, self._stop = parse_plain(self._data) or (None, 0, 0)
        self._at = self._start  # how much of the data has been parsed
        self._h11: h11.Connection | None = None
        self.has_read_body = False

    @property
    def connection(self) -> h11.Connection:
        """The h11 connection for this exchange, created on first use in the state that it has reached. It does all
        further parsing.
        """
        if self._h11 is None:
            self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
            if self._at:
                self._h11.receive_data(self._data[: self._at])
                for _ in range(1 + (self._at > self._start) + self.has_read_body):  # the head, the body, and its end
                    self._h11.next_event()
            if rest := self._data[self._at :]:
                self._h11.receive_data(rest)
            self._data = b""
        return self._h11

    @property
    def has_begun_response(self) -> bool:
        return self._h11 is not None and self._h11.our_state not in (h11.IDLE, h11.SEND_RESPONSE)

    @property
    def expects_continue(self) -> bool:
        return self._h11 is not None and self._h11.they_are_waiting_for_100_continue

    def receive(self, data: bytes) -> None:
        """Takes more of the body, or nothing if the client has closed."""
        if self._h11 is None and data:
            self._data += data
        else:
            self.connection.receive_data(data)

    def next_part(self) -> bytes | None:
        """The next part of the body: empty at its end, and None until more arrives. Raises h11's errors."""
        if self._h11 is None:
            part = self._data[self._at : self._stop]
            self._at += len(part)
            self.has_read_body = self._at == self._stop
            return part if part or self.has_read_body else None
        if self.has_read_body:
            return b""
        if (event := self._h11.next_event()) is h11.NEED_DATA:
            return None
        self.has_read_body = not isinstance(event, h11.Data)
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    def finish(self) -> bytes | None:
        """Ends the request. Returns what has arrived of the next one, or None if the connection can't have another."""
        if self._h11 is None and self.plain_head is not None:
            options = self.plain_head.headers.get("connection", "").lower()
            if options == "close" or self._at < self._stop:
                return None
            if "close" not in options:
                return self._data[self._stop :].lstrip(b"\r\n")
        connection = self.connection
        if connection.their_state is h11.SEND_BODY:
            with suppress(h11.RemoteProtocolError):  # on error, the connection is not reused
                connection.next_event()  # most requests have no body, or all of it was read
        if connection.their_state is h11.MIGHT_SWITCH_PROTOCOL:  # type: ignore[attr-defined]
            # Java's client offers an upgrade to HTTP/2. Once h11 sees it declined, it tells whether the client stays.
            connection.send(h11.Response(status_code=HTTPStatus.NOT_IMPLEMENTED, headers=[]))
        return connection.trailing_data[0].lstrip(b"\r\n") if connection.their_state is h11.DONE else None
