"""The Caddy and nginx configurations of docs/reverse-proxy.md, run as printed, except for addresses and TLS."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Queue

import pytest
from acceptance.contract.proxies import running_proxy
from support.ports import free_port
from support.prerequisites import require

from lanyinglog.wire.requests import TOKEN_BYTES_MAX

WAIT_S = 30


class Upstream(ThreadingHTTPServer):
    """Stands where the nodes would, and reports what reaches it. It never ends an answer, as a waiting node."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.arrived: Queue[tuple[str, str | None]] = Queue()
        self.closed: Queue[str] = Queue()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Upstream

    def do_GET(self) -> None:
        self.close_connection = True
        if self.path == "/ready":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            return
        head = b"HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.wfile.write(head + b"6\r\nfirst\n\r\n")
        self.do_POST()

    def do_POST(self) -> None:
        self.close_connection = True
        self.server.arrived.put((self.path, self.headers["Authorization"]))
        with suppress(OSError):
            self.rfile.read()
        self.server.closed.put(self.path)

    def log_message(self, *_: object) -> None:
        """Keeps the output of the tests clean."""


@pytest.mark.parametrize("proxy", ["caddy", "nginx"])
def test_a_proxy_passes_on_long_tokens_escapes_streams_and_the_end_of_a_client(proxy: str, tmp_path: Path) -> None:
    require(proxy)
    port = free_port(nodes=1)
    token = "x" * TOKEN_BYTES_MAX
    with Upstream() as nodes, running_proxy(proxy, tmp_path, {port: [nodes.server_port] * 3}):
        threading.Thread(target=nodes.serve_forever, args=[0.05]).start()
        try:
            for method, path, authorization in (
                ("POST", "/v1/groups/a%252Eb%2Fc/fetch?filter=a%252Eb.%3E&wait=60", f"Bearer {token}"),
                ("GET", f"/v1/stream?token={token}", None),
            ):
                with socket.create_connection(("127.0.0.1", port), WAIT_S) as client, client.makefile("rb") as answer:
                    header = f"Authorization: {authorization}\r\n" if authorization else ""
                    client.sendall(f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n{header}\r\n".encode())
                    assert nodes.arrived.get(timeout=WAIT_S) == (path, authorization)
                    assert method == "POST" or b"first\n" in answer
                assert nodes.closed.get(timeout=WAIT_S) == path, "otherwise a dead worker is handed a message"
        finally:
            nodes.shutdown()
    assert not [log for log in tmp_path.glob("*.log") if proxy == "nginx" and token[:99] in log.read_text()]
