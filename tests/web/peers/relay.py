"""A push service on loopback. It takes RFC 8030 from the pusher, and speaks Mozilla's WebSocket protocol to Firefox."""

from __future__ import annotations

import json
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from uuid import uuid4

from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, CloseConnection, TextMessage
from wsproto.utilities import LocalProtocolError

from lanyinglog.push.providers.tokens import to_base64


class Relay(ThreadingHTTPServer):
    """It keeps every push until the browser's driver takes it, also for a subscription that has ended."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.pushes: list[tuple[str, bytes]] = []  # each with its channel
        self.browser_id = uuid4().hex
        self.firefox: _Handler | None = None

    def forward(self, channel: str, body: bytes) -> None:
        content = {"data": to_base64(body), "headers": {"encoding": "aes128gcm"}}
        self.firefox.say("notification", channelID=channel, version=uuid4().hex, **content)

    def forget_firefox(self) -> None:
        """Firefox connects again, gets another id, and drops its subscriptions."""
        self.browser_id = uuid4().hex
        self.firefox.connection.shutdown(socket.SHUT_RDWR)


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.server.pushes.append((self.path[1:], self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(201)
        self.end_headers()

    def do_GET(self) -> None:
        self._socket, self._sending, text = WSConnection(ConnectionType.SERVER), threading.Lock(), ""
        headers = [(name.lower().encode(), value.encode()) for name, value in self.headers.items()]
        self._socket.initiate_upgrade_connection(headers, self.path)
        self.wfile.write(self._socket.send(AcceptConnection(subprotocol="push-notification")))
        with suppress(OSError, LocalProtocolError):
            while received := self.rfile.read1():
                self._socket.receive_data(received)
                for event in self._socket.events():
                    if isinstance(event, CloseConnection):
                        return
                    if isinstance(event, TextMessage):
                        text += event.data
                        if event.message_finished:
                            self._answer(json.loads(text))
                            text = ""

    def _answer(self, request: dict[str, str]) -> None:
        match request:
            case {"messageType": "hello"}:
                self.say("hello", status=200, uaid=self.server.browser_id, use_webpush=True)
                self.server.firefox = self
            case {"messageType": "register" | "unregister" as kind, "channelID": channel}:
                self.say(kind, status=200, channelID=channel, pushEndpoint=f"http://{self.server.address}/{channel}")

    def say(self, kind: str, **fields: object) -> None:
        with self._sending:
            self.wfile.write(self._socket.send(TextMessage(json.dumps({"messageType": kind, **fields}))))

    def log_message(self, *_: object) -> None:
        pass
