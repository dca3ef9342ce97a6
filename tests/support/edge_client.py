"""A blocking client that sends single frames, and helpers for tests of real edges."""

from __future__ import annotations

import socket
import urllib.error
import urllib.request
from collections import deque

from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.requests import Hello

WAIT_S = 60


class FrameClient:
    """``welcome`` is the first frame from ``address``, which may be an error."""

    def __init__(self, address, token=None, tls=None):
        self.socket = socket.create_connection(address, timeout=WAIT_S)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=address[0])
        self._wire = Connection(ConnectionRole.CLIENT)
        self._received = deque()
        self.welcome = self.ask(Hello(token=token), 0)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, message, request=1):
        self.socket.sendall(self._wire.send(message, request))

    def ask(self, message, request=1):
        self.send(message, request)
        return self.next()

    def next(self):
        """The next message, or None after the end."""
        while not self._received:
            if not (data := self.socket.recv(1 << 16)):
                return None
            self._received += self._wire.receive(data)
        return self._received.popleft().message

    def next_of(self, kind):
        while not isinstance(message := self.next(), kind):
            assert message is not None, f"the connection ended before a {kind.NAME}"
        return message


def http(address, path, body=None, token=None):
    """The status and body of the response."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    request = urllib.request.Request(f"http://{address}{path}", body, headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_S) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
