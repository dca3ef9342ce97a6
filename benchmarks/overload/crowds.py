"""Subscribers on each protocol who connect, are woken and leave together."""

from __future__ import annotations

import random
import secrets
from dataclasses import dataclass, field
from functools import partial

from benchmarks.harness.turns import Log
from benchmarks.overload.cluster import TOPIC, Cluster
from benchmarks.overload.sockets import Connection
from benchmarks.systems import mqtt_clients
from lanyinglog.mqtt.protocol.codec import encode_packet
from lanyinglog.mqtt.protocol.packets import V311, ConnectPacket
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.requests import Hello, Origin, Start, Subscribe

BATCHES, MESSAGES = 3, 20
PAYLOAD_BYTES = 100
"""An MQTT packet with this much has a length of one byte."""
_CREDIT = 1 << 30
_MARK_BYTES_MAX = 32


@dataclass(slots=True)
class Crowd:
    cluster: Cluster
    tokens: list[str]
    mark: bytes = b""
    waiting: set[int] = field(default_factory=set)
    """The users who have yet to receive ``mark``."""
    reconnects: int = 0

    def wait_for(self, mark: bytes, what: str) -> None:
        self.mark, self.waiting = mark, set(range(len(self.tokens)))
        self.cluster.loop.wait_for(self.waiting.__len__, what)


class Subscriber(Connection):
    """Searches its bytes for the crowd's mark instead of decoding them. This one speaks the native protocol."""

    PORT, SUBSCRIBED = "client", b"next_seq"

    def __init__(self, crowd: Crowd, user: int) -> None:
        cluster = crowd.cluster
        super().__init__(cluster.loop, getattr(cluster.ports, self.PORT), None if self.PORT == "web" else cluster.tls)
        self._crowd, self._user, self._token = crowd, user, crowd.tokens[user]
        self._tail = b""
        self.send(self.greeting())

    def greeting(self) -> bytes:
        subscribe = Subscribe((TOPIC,), Start(Origin.FIRST), _CREDIT, _CREDIT)
        return to_frame(Hello(client="benchmark", token=self._token), 0) + to_frame(subscribe, 1)

    def receive(self, data: bytes) -> bytes:
        if self._crowd.mark in (data := self._tail + data):
            self._crowd.waiting.discard(self._user)
        self._tail = data[-_MARK_BYTES_MAX:]
        return b""

    def lost(self) -> None:
        self._crowd.reconnects += 1
        self.loop.after(random.uniform(0.5, 1.5), partial(type(self), self._crowd, self._user))


class EventSubscriber(Subscriber):
    PORT, SUBSCRIBED = "web", b"HTTP/1.1 200"

    def greeting(self) -> bytes:
        headers = f"Host: 127.0.0.1\r\nAccept: text/event-stream\r\nAuthorization: Bearer {self._token}"
        return f"GET /v1/stream?filter={TOPIC}&from=first HTTP/1.1\r\n{headers}\r\n\r\n".encode()

    def receive(self, data: bytes) -> bytes:
        if not self._tail and not data.startswith(self.SUBSCRIBED):
            raise ConnectionRefusedError
        return super().receive(data)


class WebSocketSubscriber(Subscriber):
    PORT = "web"
    _BINARY, _PING, _PONG = 0x82, 0x89, 0x8A
    _is_upgraded = False

    def greeting(self) -> bytes:
        return (
            b"GET /ws HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            b"Sec-WebSocket-Protocol: lanyinglog.v2\r\n\r\n"
        )

    def _send_frame(self, kind: int, body: bytes) -> None:
        length = bytes([0x80 | len(body)]) if len(body) < 126 else b"\xfe" + len(body).to_bytes(2)
        self.send(bytes([kind]) + length + bytes(4) + body)  # a mask of zeros changes nothing

    def receive(self, data: bytes) -> bytes:
        if not self._is_upgraded:
            if b"\r\n\r\n" not in data:
                return data
            if not data.startswith(b"HTTP/1.1 101"):
                raise ConnectionRefusedError
            self._is_upgraded, data = True, data.partition(b"\r\n\r\n")[2]
            self._send_frame(self._BINARY, super().greeting())
        while len(data) >= 2:
            start = {126: 4, 127: 10}.get(data[1], 2)
            if len(data) < (end := start + (int.from_bytes(data[2:start]) or data[1])):
                break
            if data[0] == self._PING:
                self._send_frame(self._PONG, data[start:end])
            else:
                super().receive(data[start:end])
            data = data[end:]
        return data


class MqttSubscriber(Subscriber):
    PORT, SUBSCRIBED = "mqtt_tls", bytes.fromhex("90 03 0001 01")
    _PUBLISH, _PUBACK, _ID_AT = 3, b"\x40\x02", 4 + len(TOPIC)

    def greeting(self) -> bytes:
        name = f"user{self._user}"
        connect = ConnectPacket(name, V311, False, mqtt_clients.KEEP_ALIVE_S, name, self._token.encode())
        return encode_packet(connect, V311) + mqtt_clients.subscribe(TOPIC, 1)

    def receive(self, data: bytes) -> bytes:
        start = 0
        while start + 2 <= len(data) and (end := start + 2 + data[start + 1]) <= len(data):
            if data[start] >> 4 == self._PUBLISH:
                self.send(self._PUBACK + data[start + self._ID_AT : start + self._ID_AT + 2])
            start = end
        super().receive(data[:start])
        return data[start:]


SUBSCRIBERS = {"tcp": Subscriber, "websocket": WebSocketSubscriber, "events": EventSubscriber, "mqtt": MqttSubscriber}


def measure(cluster: Cluster, kind: type[Subscriber], users: int, log: Log) -> None:
    crowd = Crowd(cluster, [cluster.token(f"user{user}") for user in range(users)])
    with cluster.phase("connect", log):
        for user in range(users):
            kind(crowd, user)
        crowd.wait_for(kind.SUBSCRIBED, "their subscription")
    with cluster.phase("wake", log):
        for batch in [secrets.token_hex(4) for _ in range(BATCHES)]:
            marks = [f"message {number} of {batch}" for number in range(MESSAGES)]
            cluster.client.publish_many(TOPIC, [mark.rjust(PAYLOAD_BYTES) for mark in marks])
            crowd.wait_for(marks[-1].encode(), marks[-1])
        cluster.loop.step()  # sends the last acknowledgements
    with cluster.phase("leave", log):
        cluster.loop.disconnect_all()
        cluster.group.wait_quiet(30)
    log(f"  {crowd.reconnects:,} connections were refused or lost")
