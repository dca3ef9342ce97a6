"""A TCP relay that counts connections, and the bytes that the server sends.

It counts alike for every client and version, under TLS, and for connections that last only a moment. It reads no
more than it has passed on, so a slow client still holds its server back.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

CHUNK_BYTES = 256 * 1024


class Relay(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 256

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.target_port = target_port
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.lock = threading.Lock()
        self.connections = 0
        self.downloaded_bytes = 0


class _Connection(BaseRequestHandler):
    server: Relay

    def handle(self) -> None:
        with self.server.lock:
            self.server.connections += 1
        # The client learns of a node that is down when its connection is closed.
        with suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.server.target_port)) as node:
            upload = threading.Thread(target=self._copy, args=(self.request, node), daemon=True)
            upload.start()
            self._copy(node, self.request)
            upload.join()

    def _copy(self, source: socket.socket, destination: socket.socket) -> None:
        with suppress(OSError):
            destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(CHUNK_BYTES):
                if destination is self.request:
                    with self.server.lock:
                        self.server.downloaded_bytes += len(chunk)
                destination.sendall(chunk)
        with suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)  # which also ends the copy in the other direction


@contextmanager
def relaying(target_port: int) -> Iterator[Relay]:
    with Relay(target_port) as relay:
        thread = threading.Thread(target=relay.serve_forever, args=(0.1,))
        thread.start()
        try:
            yield relay
        finally:
            relay.shutdown()
            thread.join()
