"""``python benchmarks mqtt --parts filters``: what one filter costs in a large session, and in smaller ones.

Both clusters have the same number of filters, so the figures are the CPU time of all nodes for each. Half of the
filters have a wildcard, and each has a retained message.

10,000 filters are in one persistent session, or in ten. They are subscribed one at a time and in packets of 500. Then
the sessions resume, and each filter gets one message.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from benchmarks.processes import BenchmarkError, ProcessGroup
from benchmarks.scenario import Metrics
from benchmarks.systems.mqtt_brokers import Broker
from benchmarks.systems.mqtt_clients import STALLED_S_MAX, connect
from lanyinglog.mqtt.protocol.codec import PacketDecoder, encode_packet
from lanyinglog.mqtt.protocol.packets import (
    FAILURE,
    V311,
    AckPacket,
    ConnackPacket,
    DisconnectPacket,
    FilterRequest,
    Packet,
    PublishPacket,
    SubackPacket,
    SubscribePacket,
)

PACKET_FILTERS = 500
"""As many as Home Assistant puts into a packet. It sends a filter with a wildcard alone, and waits for the SUBACK."""
_PUBLISHED_AT_ONCE = 200


class _Client:
    def __init__(self, opened: socket.socket) -> None:
        self._socket, self._decoder = opened, PacketDecoder(V311)

    def send(self, packets: Sequence[Packet]) -> None:
        self._socket.sendall(b"".join(encode_packet(one, V311) for one in packets))

    def expect(self, kind: type[Packet], count: int, *, retained: int = 0) -> None:
        """Reads ``count`` packets of ``kind``, and ``retained`` messages among or after them."""
        while count or retained:
            if (packet := self._decoder.next_packet()) is None:
                if not (arrived := self._socket.recv(1 << 16)):
                    raise BenchmarkError("the node has closed a connection")
                self._decoder.feed(arrived)
            elif isinstance(packet, PublishPacket) and packet.retain and retained:
                retained -= 1
            elif isinstance(packet, SubackPacket) and max(packet.reasons) >= FAILURE:
                raise BenchmarkError("a subscription was refused")
            elif isinstance(packet, kind) and count:
                count -= 1
            else:
                raise BenchmarkError(f"an unexpected packet: {packet!r:.99}")


@contextmanager
def _connected(port: int, client_id: str, *, persistent: bool) -> Iterator[_Client]:
    with socket.create_connection(("127.0.0.1", port), STALLED_S_MAX) as opened:
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        opened.sendall(connect(client_id, persistent=persistent))
        client = _Client(opened)
        client.expect(ConnackPacket, 1)
        yield client
        client.send([DisconnectPacket()])
        opened.recv(1)


class _Session(NamedTuple):
    name: str
    topics: Sequence[str]

    def packets(self, filters: int) -> list[SubscribePacket]:
        names = [f"{one.rpartition('/')[0]}/+" if number % 2 else one for number, one in enumerate(self.topics)]
        parts = (names[at : at + filters] for at in range(0, len(names), filters))
        return [SubscribePacket(1, tuple(FilterRequest(one, 1) for one in part)) for part in parts]


@dataclass(frozen=True, slots=True)
class FilterLoad:
    """``total`` filters at ``port`` of ``broker``, in persistent sessions of ``each``."""

    broker: Broker
    port: int
    total: int
    each: int

    @property
    def group(self) -> ProcessGroup:
        return self.broker.group

    @property
    def _sessions(self) -> list[_Session]:
        topics = [f"home/{number}/state" for number in range(self.total)]
        return [_Session(f"s{at}", topics[at : at + self.each]) for at in range(0, self.total, self.each)]

    def publish(self, *, retain: bool = False) -> None:
        """One message for each filter. The last of each step has QoS 1, and the others need no acknowledgement."""
        topics = [topic for session in self._sessions for topic in session.topics]
        with _connected(self.port, "publisher", persistent=False) as client:
            for at in range(0, len(topics), _PUBLISHED_AT_ONCE):
                step = [PublishPacket(one, b"21.5", retain=retain) for one in topics[at : at + _PUBLISHED_AT_ONCE]]
                client.send([*step, PublishPacket("step", b"", 1, 1)])
                client.expect(AckPacket, 1)

    def _cpu_us(self, work: Callable[[], None]) -> float:
        self.group.wait_quiet()
        before = self.group.cpu_s()
        work()
        self.group.wait_quiet()
        return (self.group.cpu_s() - before) / self.total * 1e6

    def _subscribe(self, filters: int) -> float:
        for session in self._sessions:
            with _connected(self.port, session.name, persistent=False):
                pass  # it ends the session of the previous load

        def subscribe() -> None:
            for session in self._sessions:
                with _connected(self.port, session.name, persistent=True) as client:
                    for packet in session.packets(filters):
                        client.send([packet])
                        client.expect(SubackPacket, 1, retained=len(packet.requests))

        return self._cpu_us(subscribe)

    def measure(self) -> Metrics:
        figures = {"us to subscribe singly": self._subscribe(1), "us in packets": self._subscribe(PACKET_FILTERS)}
        with ExitStack() as stack:
            clients: list[_Client] = []

            def resume() -> None:
                for session in self._sessions:
                    clients.append(stack.enter_context(_connected(self.port, session.name, persistent=True)))

            def deliver() -> None:
                self.publish()
                for client, session in zip(clients, self._sessions, strict=True):
                    client.expect(PublishPacket, len(session.topics))

            figures["us to resume"] = self._cpu_us(resume)
            figures["us to publish and deliver"] = self._cpu_us(deliver)
        return figures
