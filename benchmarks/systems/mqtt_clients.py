"""MQTT 3.1.1 as prepared bytes, and a loop that opens many connections. `load_generator` makes the steady loads."""

from __future__ import annotations

import select
import socket
import struct
import time
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack

from benchmarks.processes import BenchmarkError
from lanyinglog.mqtt.protocol.codec import encode_packet
from lanyinglog.mqtt.protocol.packets import V311, ConnectPacket, FilterRequest, PublishPacket, SubscribePacket

KEEP_ALIVE_S = 1_200
"""Longer than a run, so clients send no pings."""
RETRY_S, STALLED_S_MAX = 0.25, 30.0
_RESET_AT_CLOSE = struct.pack("ii", 1, 0)
"""Or closed connections would use up the local ports."""


def connect(client_id: str, *, persistent: bool = False) -> bytes:
    return encode_packet(ConnectPacket(client_id, V311, not persistent, KEEP_ALIVE_S), V311)


def subscribe(topic_filter: str, qos: int) -> bytes:
    return encode_packet(SubscribePacket(1, (FilterRequest(topic_filter, qos),)), V311)


def publish(topic: str, payload: bytes) -> bytes:
    """At QoS 1."""
    return encode_packet(PublishPacket(topic, payload, 1, 1), V311)


def exchange(
    ports: Sequence[int], requests: Sequence[tuple[bytes, int]], *, keep: ExitStack | None, at_once: int = 500
) -> list[bytes]:
    """Opens a connection for each request, which begins with CONNECT, and returns that many bytes of its reply.

    A client that is refused or disconnected tries the next port after `RETRY_S`. Answered connections are closed, or
    left to ``keep``. Raises `BenchmarkError` if no reply is completed for `STALLED_S_MAX`.
    """
    replies, attempts = [b""] * len(requests), [0] * len(requests)
    waiting = deque((0.0, number) for number in range(len(requests)))
    active: dict[int, tuple[socket.socket, int]] = {}
    progress_at = time.monotonic()

    def retry(connection: socket.socket, number: int) -> None:
        connection.close()
        replies[number] = b""
        attempts[number] += 1
        waiting.append((time.monotonic() + RETRY_S, number))

    with select.epoll() as poll, ExitStack() as cleanup:
        cleanup.callback(lambda: [connection.close() for connection, _ in active.values()])
        while waiting or active:
            while waiting and len(active) < at_once and waiting[0][0] <= time.monotonic():
                number, connection = waiting.popleft()[1], socket.socket()
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
                try:
                    connection.connect(("127.0.0.1", ports[(number + attempts[number]) % len(ports)]))
                    connection.sendall(requests[number][0])
                except ConnectionError:
                    retry(connection, number)
                else:
                    active[connection.fileno()] = connection, number
                    poll.register(connection, select.EPOLLIN)
            for descriptor, _ in poll.poll(RETRY_S / 10):
                connection, number = active[descriptor]
                replies[number] += (received := _receive(connection))
                if not received or any(replies[number][3:4]):  # the return code of CONNACK
                    retry(*active.pop(descriptor))
                elif len(replies[number]) >= requests[number][1]:
                    del active[descriptor]
                    progress_at = time.monotonic()
                    poll.unregister(descriptor)
                    if keep is None:
                        connection.close()
                    else:
                        keep.enter_context(connection)
            if time.monotonic() - progress_at > STALLED_S_MAX:
                left = len(waiting) + len(active)
                raise BenchmarkError(f"{left:,} of {len(requests):,} MQTT clients did not get their whole reply")
    return replies


def _receive(connection: socket.socket) -> bytes:
    try:
        return connection.recv(4096)
    except ConnectionError:
        return b""
