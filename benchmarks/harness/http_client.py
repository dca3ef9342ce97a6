"""A minimal HTTP client. It shares the cores with the nodes, so it parses no more of an answer than it must."""

from __future__ import annotations

import socket
from typing import NamedTuple

from benchmarks.processes import READY_S_MAX, BenchmarkError

PAYLOAD = b"x" * 128
TABLE, ROWS = "rows", 1_000
"""A table whose keys are the numbers below `ROWS`."""
JOBS = "jobs"
"""A topic, and its consumer group."""


class HttpTarget(NamedTuple):
    """A web port on loopback, and a token for it."""

    port: int
    token: str


class HttpConnection:
    """Requests return the answer's body. They raise `BenchmarkError` unless it has the status 200 and a length."""

    def __init__(self, target: HttpTarget) -> None:
        self._socket = socket.create_connection(("127.0.0.1", target.port), READY_S_MAX)
        self._reader = self._socket.makefile("rb")
        self._port = target.port
        self.use_token(target.token)
        self.answered = 0
        self.etag = ""
        """That of the last answer that had one."""

    def use_token(self, token: str) -> None:
        self._headers = f"Host: 127.0.0.1:{self._port}\r\n" + (token and f"Authorization: Bearer {token}\r\n")

    def get(self, path: str) -> bytes:
        return self._request(f"GET {path}", "", b"")

    def post(self, path: str, body: bytes, *, idempotency_key: str = "") -> bytes:
        keyed = f"Idempotency-Key: {idempotency_key}\r\n" if idempotency_key else ""
        return self._request(f"POST {path}", f"{keyed}Content-Length: {len(body)}\r\n", body)

    def put(self, path: str, body: bytes, *, if_match: str = "") -> bytes:
        condition = f"If-Match: {if_match}\r\n" if if_match else ""
        return self._request(f"PUT {path}", f"{condition}Content-Length: {len(body)}\r\n", body)

    def delete(self, path: str) -> bytes:
        return self._request(f"DELETE {path}", "", b"")

    def stream_until(self, path: str, wanted: bytes) -> None:
        """Reads an endless answer up to a line with ``wanted``. Afterwards the connection can only be closed."""
        self._socket.sendall(f"GET {path} HTTP/1.1\r\n{self._headers}\r\n".encode())
        status = self._reader.readline()
        if not status.startswith(b"HTTP/1.1 200") or not any(wanted in line for line in self._reader):
            raise BenchmarkError(f"GET {path} was answered with {status!r}, and without {wanted!r}")

    def _request(self, start: str, headers: str, body: bytes) -> bytes:
        self._socket.sendall(f"{start} HTTP/1.1\r\n{self._headers}{headers}\r\n".encode() + body)
        status, length = self._reader.readline(), None
        while line := self._reader.readline().strip():
            name, _, value = line.partition(b":")
            if name.lower() == b"content-length":
                length = int(value)
            elif name.lower() == b"etag":
                self.etag = value.strip().decode()
        answer = self._reader.read(length or 0)
        if not status.startswith(b"HTTP/1.1 200") or len(answer) != length:
            raise BenchmarkError(f"{start} was answered with {status + answer!r:.500}")
        self.answered += 1
        return answer

    def close(self) -> None:
        self._reader.close()
        self._socket.close()
