"""A client that is written from docs/protocol.md alone, with sockets, msgpack and a CRC32C, and no module of the
product.

If the document lacked anything, this could not work. Its names and numbers are those of the document's tables.
"""

import os
import socket
import struct
from typing import Any

import google_crc32c
import msgpack

HELLO, PUBLISH, SUBSCRIBE, CREDIT = 1, 2, 3, 4
WELCOME, ACKED, SUBSCRIBED, PUSH, ERROR = 65, 66, 67, 68, 73
Answer = tuple[int, int, dict[str, Any], bytes]


def crc32c(*parts: bytes) -> int:
    return google_crc32c.value(b"".join(parts))


class PlainClient:
    """One connection."""

    def __init__(self, host: str, port: int) -> None:
        self._socket = socket.create_connection((host, port), timeout=60)
        self.welcome = self.ask(HELLO, 0, {"versions": [1, 1], "client": "plain"})[2]

    def close(self) -> None:
        self._socket.close()

    def send(self, kind: int, request: int, header: dict[str, Any], body: bytes = b"") -> None:
        packed = msgpack.packb(header)
        head = struct.pack("<BBHI", kind, 0, len(packed), request)
        length = struct.pack("<I", len(head) + 4 + len(packed) + len(body))
        self._socket.sendall(length + head + struct.pack("<I", crc32c(length, head, packed)) + packed + body)

    def receive(self) -> Answer:
        (length,) = struct.unpack("<I", self._take(4))
        frame = self._take(length)
        kind, flags, header_bytes, request, crc = struct.unpack_from("<BBHII", frame)
        packed = frame[12 : 12 + header_bytes]
        assert flags == 0 and crc == crc32c(struct.pack("<I", length), frame[:8], packed)
        return kind, request, msgpack.unpackb(packed), frame[12 + header_bytes :]

    def ask(self, kind: int, request: int, header: dict[str, Any], body: bytes = b"") -> Answer:
        self.send(kind, request, header, body)
        return self.receive()

    def _take(self, count: int) -> bytes:
        taken = b""
        while len(taken) < count:
            more = self._socket.recv(count - len(taken))
            assert more, "the node closed the connection"
            taken += more
        return taken


class Producer:
    """Publishes as the page says: in order, and each batch once. A number belongs to one batch for ever."""

    def __init__(self, client: PlainClient) -> None:
        self._client = client
        self._id, self._last = os.urandom(16), 0
        self.sent: list[bytes] = []

    def publish(self, batches: list[list[bytes]]) -> list[dict[str, Any]]:
        """Sends batches, each a list of runs, without waiting for answers. Returns the answers up to the first refusal:
        the batches behind that have to be published again."""
        assert len(batches) <= self._client.welcome["producer_window"]
        for place, runs in enumerate(batches, 1):
            self.sent.append(encode_batch(self._id, self._last + place, runs))
            self._client.send(PUBLISH, place, {"log": "main"}, self.sent[-1])
        answers = {request: (kind, header) for kind, request, header, _ in (self._client.receive() for _ in batches)}
        told = []
        for _, (kind, header) in sorted(answers.items()):
            told.append(header)
            self._last += 1
            if kind == ERROR:
                assert header["outcome"] == "definite", "this client has no answer to doubt"
                self._id, self._last = os.urandom(16), 0  # nothing behind it can be stored under the old one
                break
        return told


class Trimmed(Exception):
    """Retention has removed messages that were asked for. ``first_seq`` is the oldest that is left."""

    def __init__(self, first_seq: int) -> None:
        super().__init__(f"the messages before {first_seq} are gone")
        self.first_seq = first_seq


class Subscription:
    """Reads as the page says: from ``seq`` on, without a gap. Another one can resume at ``position + 1``."""

    REQUEST = 1

    def __init__(self, client: PlainClient, filters: list[str], seq: int) -> None:
        self._client = client
        credit = {"credit_messages": 1_000, "credit_bytes": 1 << 20}
        client.send(SUBSCRIBE, self.REQUEST, {"log": "main", "filters": filters, "start": {"seq": seq}, **credit})
        subscribed, _ = self._receive(SUBSCRIBED)
        if subscribed["next_seq"] > seq:
            raise Trimmed(subscribed["next_seq"])
        self.position = seq - 1

    def next_push(self) -> list[tuple[int, int, str, bytes]]:
        header, body = self._receive(PUSH)
        assert header["prev"] == self.position, "a message may be missing"
        messages = decode_push(header, body)
        self.position = header["through"]
        if header["messages"]:
            self._client.send(CREDIT, self.REQUEST, {"credit_messages": header["messages"], "credit_bytes": len(body)})
        return messages

    def _receive(self, expected: int) -> tuple[dict[str, Any], bytes]:
        kind, request, header, body = self._client.receive()
        if kind == ERROR and header["code"] == "trimmed":
            raise Trimmed(int(header["hint"]))
        assert (kind, request) == (expected, self.REQUEST), header
        return header, body


def encode_run(topic: str, payloads: list[bytes]) -> bytes:
    body = b"\0" + b"".join(struct.pack("<I", len(payload)) for payload in payloads) + b"".join(payloads)
    rest = struct.pack("<BBHII", 1, 0, len(topic.encode()), len(payloads), len(body)) + topic.encode() + body
    return struct.pack("<II", len(rest) + 4, crc32c(rest)) + rest


def encode_batch(producer: bytes, number: int, runs: list[bytes]) -> bytes:
    messages = sum(struct.unpack_from("<I", run, 12)[0] for run in runs)
    head = struct.pack("<BBH16sQI", 1, 0, len(runs), producer, number, messages)
    return head + struct.pack("<I", crc32c(head, *(run[4:8] for run in runs))) + b"".join(runs)


def decode_push(header: dict[str, Any], body: bytes) -> list[tuple[int, int, str, bytes]]:
    """The messages of a push: seq, timestamp, topic, payload."""
    messages, heads, at = [], [], 0
    while at < len(body):
        heads.append(body[at : at + 20])
        seq, timestamp, length = struct.unpack("<QQI", heads[-1])
        run = body[at + 20 : at + 20 + length]
        at += 20 + length
        assert struct.unpack_from("<I", run, 4)[0] == crc32c(run[8:])
        _, codec, topic_bytes, count, _ = struct.unpack_from("<BBHII", run, 8)
        topic, columns = run[20 : 20 + topic_bytes].decode(), run[20 + topic_bytes :]
        assert (codec, columns[0]) == (0, 0), "neither compressed nor with keys or headers, as this client made it"
        start = 1 + 4 * count
        for place, size in enumerate(struct.unpack_from(f"<{count}I", columns, 1)):
            messages.append((seq + place, timestamp + place, topic, columns[start : start + size]))
            start += size
    assert header["crc"] == crc32c(*heads) and header["messages"] == len(messages)
    return [(seq, *rest) for seq, *rest in messages if seq > header["prev"]]
