"""The framing rules of RFC 6455, on seeded random streams that the network cuts anywhere.

Frames are written and parsed here from section 5.2, and not with wsproto, which the node uses.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from random import Random

import pytest
import trio

from lanyinglog.net.websocket import CONTROL_BYTES_MAX, WebSocket

CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0x0, 0x1, 0x2, 0x8, 0x9, 0xA
PROTOCOL_ERROR, UNSUPPORTED, NOT_UTF8 = 1002, 1003, 1007
SIZES = (0, 1, 3, 4, 5, 124, 125, 126, 127, 1_000)
LARGE_SIZES = (65_535, 65_536, 65_537)
Frame = tuple[int, bytes]


def frame(
    opcode: int,
    payload: bytes = b"",
    *,
    fin: bool = True,
    rsv: int = 0,
    mask: bytes | None = b"\x17\x00\xfe\x80",
    length: bytes | None = None,
) -> bytes:
    """A client's frame. ``length`` replaces the shortest encoding of the payload's length."""
    length = length or _length(len(payload))
    head = bytes([fin << 7 | rsv << 4 | opcode, (mask is not None) << 7 | length[0]]) + length[1:]
    return head + payload if mask is None else head + mask + bytes(one ^ mask[at % 4] for at, one in enumerate(payload))


def _length(size: int) -> bytes:
    if size < 126:
        return bytes([size])
    return struct.pack(">BH", 126, size) if size < 1 << 16 else struct.pack(">BQ", 127, size)


def parsed(data: bytes) -> list[Frame]:
    """A server's frames. Each is whole, final and unmasked, and has no reserved bit and the shortest length."""
    frames = []
    while data:
        assert data[0] & 0xF0 == 0x80 and not data[1] & 0x80
        start = {126: 4, 127: 10}.get(data[1], 2)
        size = int.from_bytes(data[2:start], "big") if start > 2 else data[1]
        assert data[1:start] == _length(size) and len(data) >= start + size
        assert data[0] & 0x0F < CLOSE or size <= 125
        frames.append((data[0] & 0x0F, data[start : start + size]))
        data = data[start + size :]
    return frames


class Peer:
    """The client's end of `node`."""

    def __init__(self, ours: socket.socket, theirs: socket.socket, in_pieces: bool) -> None:
        self.node, self._socket = WebSocket(ours, in_pieces=in_pieces), theirs

    def send(self, frames: list[bytes], source: Random) -> bytes:
        """What the node passes on. The first frames arrive one by one, which takes its fast path."""
        whole = source.randrange(len(frames) + 1)
        pieces, rest, at = frames[:whole], b"".join(frames[whole:]), 0
        while at < len(rest):
            step = source.choice((1, 2, 7, 130, 5_000))
            pieces.append(rest[at : at + step])
            at += step
        return b"".join(map(self.node.unwrap, pieces))

    def read(self) -> bytes:
        data = b""
        with suppress(BlockingIOError):
            while part := self._socket.recv(1 << 20):
                data += part
        return data

    def heard(self) -> list[Frame]:
        return parsed(self.read())


@contextmanager
def connected(*, in_pieces: bool = False) -> Iterator[Peer]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        theirs.setblocking(False)
        yield Peer(ours, theirs, in_pieces)


def traffic(source: Random, sizes: tuple[int, ...] = SIZES) -> tuple[list[bytes], bytes, list[Frame]]:
    """Valid frames: fragmented messages with pings and pongs in between. Also their content, and the pongs due."""
    frames, content, pongs = [], b"", []
    for _ in range(source.randrange(5)):
        count = source.choice((1, 1, 2, 5))
        for index in range(count):
            payload, mask = source.randbytes(source.choice(sizes)), source.choice((bytes(4), source.randbytes(4)))
            frames.append(frame(CONTINUATION if index else BINARY, payload, fin=index == count - 1, mask=mask))
            content += payload
            if source.random() < 0.4:
                opcode, payload = source.choice((PING, PONG)), source.randbytes(source.choice((0, 1, 125)))
                frames.append(frame(opcode, payload, mask=source.randbytes(4)))
                pongs += [(PONG, payload)] * (opcode == PING)
    return frames, content, pongs


def test_fragments_are_joined_and_each_ping_between_them_is_answered() -> None:
    for seed in range(300):
        source = Random(seed)
        frames, content, pongs = traffic(source, SIZES + LARGE_SIZES * (seed < 10))
        with connected() as peer:
            assert (peer.send(frames, source), peer.heard()) == (content, pongs), f"seed {seed}"


@pytest.mark.trio
@pytest.mark.parametrize("path", ["send_now", "begin_send", "send_all"])
async def test_a_large_frame_goes_in_small_messages_however_much_the_kernel_takes(path: str) -> None:
    for size in (7_000, 10_241, 100_000, 1 << 20):
        data, heard, taken = Random(size).randbytes(size), b"", 0
        with connected(in_pieces=True) as peer:
            if path == "send_now":
                taken = peer.node.send_now(data)
            elif path == "begin_send":
                descriptor, wire = peer.node.begin_send(data)
                taken = peer.node.end_send(data, os.write(descriptor, wire[: size % 2_053]))
            async with trio.open_nursery() as nursery:
                if taken < size:
                    nursery.start_soon(peer.node.send_all, data[taken:])
                while nursery.child_tasks:
                    heard += peer.read()
                    await trio.lowlevel.checkpoint()
            messages = [payload for _, payload in parsed(heard + peer.read())]
            assert b"".join(messages) == data and len(messages[0]) <= 2_048 and max(map(len, messages)) <= 16_384
            assert peer.node.send_now(b"next") == 4


@pytest.mark.trio
async def test_a_connection_that_has_carried_much_gets_whole_frames() -> None:
    data, counts = bytes(50_000), []
    with connected(in_pieces=True) as peer:
        for _ in range(100):
            assert peer.node.send_now(data) == len(data)
            counts.append(len(peer.heard()))
    assert (counts[0], counts[50], counts[-1]) == (8, 8, 1)


def _close(code: int, reason: bytes = b"") -> bytes:
    return frame(CLOSE, struct.pack(">H", code) + reason)


_BAD_UTF8 = {"stray": b"\x80", "overlong": b"\xc0\xaf", "surrogate": b"\xed\xa0\x80", "too-high": b"\xf4\x90\x80\x80"}
ENDINGS: dict[str, tuple[list[bytes], int | None]] = {
    "unmasked": ([frame(BINARY, b"abcdef", mask=None)], PROTOCOL_ERROR),
    "unmasked-ping": ([frame(PING, mask=None)], PROTOCOL_ERROR),
    **{f"reserved-bits-{rsv}": ([frame(BINARY, b"x", rsv=rsv)], PROTOCOL_ERROR) for rsv in range(1, 8)},
    "reserved-bit-in-ping": ([frame(PING, rsv=4)], PROTOCOL_ERROR),
    **{f"opcode-{opcode}": ([frame(opcode)], PROTOCOL_ERROR) for opcode in (*range(3, 8), *range(11, 16))},
    **{f"fragmented-{opcode}": ([frame(opcode, fin=False)], PROTOCOL_ERROR) for opcode in (CLOSE, PING, PONG)},
    **{f"long-{opcode}": ([frame(opcode, b"\x03\xe8" * 63)], PROTOCOL_ERROR) for opcode in (CLOSE, PING, PONG)},
    "continues-nothing": ([frame(CONTINUATION, b"x")], PROTOCOL_ERROR),
    "message-in-a-message": ([frame(BINARY, fin=False), frame(BINARY, b"x")], PROTOCOL_ERROR),
    "length-in-2-bytes": ([frame(BINARY, bytes(125), length=struct.pack(">BH", 126, 125))], PROTOCOL_ERROR),
    "length-in-8-bytes": ([frame(BINARY, b"x", length=struct.pack(">BQ", 127, 1))], PROTOCOL_ERROR),
    "length-with-top-bit": ([frame(BINARY, length=struct.pack(">BQ", 127, 1 << 63))], PROTOCOL_ERROR),
    "text": ([frame(TEXT, "Grüße".encode())], UNSUPPORTED),
    "empty-text": ([frame(TEXT)], UNSUPPORTED),
    "text-not-utf-8": ([frame(TEXT, b"\xff")], NOT_UTF8),
    "close-without-code": ([frame(CLOSE)], None),
    "close-with-half-a-code": ([frame(CLOSE, b"\x03")], PROTOCOL_ERROR),
    "close-inside-a-message": ([frame(BINARY, fin=False), _close(1001)], 1001),
    "close-with-longest-reason": ([_close(1000, "€".encode() * 41)], 1000),
    **{f"close-{code}": ([_close(code)], code) for code in (*range(1000, 1004), *range(1007, 1012), 3000, 4999)},
    **{f"close-{code}": ([_close(code)], PROTOCOL_ERROR) for code in (0, 999, 1004, 1005, 1006, 1015, 2999, 5000)},
    **{f"reason-{name}": ([_close(1000, reason)], NOT_UTF8) for name, reason in _BAD_UTF8.items()},
    "reason-cut-off": ([_close(1000, "€".encode()[:2])], NOT_UTF8),
}
"""Frames that end a connection, and the code of the node's close frame (7.4.1)."""


@pytest.mark.parametrize("name", ENDINGS)
def test_a_close_or_a_broken_rule_gets_one_close_frame_and_nothing_behind_it_counts(name: str) -> None:
    ending, code = ENDINGS[name]
    for seed in range(8):
        source = Random(f"{name} {seed}")
        frames, content, pongs = traffic(source)
        with connected() as peer:
            later = [frame(PING), frame(BINARY, b"too late"), _close(1000)]
            assert peer.send([*frames, *ending, *later], source) == content, f"seed {seed}"
            *before, (opcode, payload) = peer.heard()
            assert (before, opcode) == (pongs, CLOSE), f"seed {seed}"
            assert (int.from_bytes(payload[:2], "big") if payload else None) == code, f"seed {seed}"
            payload[2:].decode()  # raises unless the reason is UTF-8


def test_a_frame_of_any_announced_size_is_passed_on_as_it_arrives() -> None:
    with connected() as peer:
        head = frame(BINARY, length=struct.pack(">BQ", 127, (1 << 63) - 1), mask=bytes(4))
        assert [peer.node.unwrap(part) for part in (head + b"a", b"b")] == [b"a", b"b"]


@pytest.mark.parametrize("size", [1, 125, 126, *LARGE_SIZES])
def test_a_message_of_the_node_is_one_frame_with_the_shortest_length(size: int) -> None:
    payload = Random(size).randbytes(size)
    with connected() as peer:
        assert peer.node.send_now(payload) == size
        assert peer.heard() == [(BINARY, payload)]


def test_a_peer_that_reads_gets_a_pong_for_each_ping_of_a_burst() -> None:
    payloads = [b"%100d" % number for number in range(50)]
    with connected() as peer:
        peer.node.unwrap(b"".join(frame(PING, one) for one in payloads))
        assert peer.heard() == [(PONG, one) for one in payloads]


@pytest.mark.trio
async def test_control_frames_wait_for_the_end_of_a_message_and_the_newest_ping_is_answered() -> None:
    message, pings = bytes(4 << 20), [b"%100d" % number for number in range(50)]
    with connected() as peer:
        taken = peer.node.send_now(message)
        assert 0 < taken < len(message)
        peer.node.unwrap(b"".join(frame(PING, one) for one in pings) + _close(1000))
        data = b""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peer.node.send_all, message[taken:])
            while nursery.child_tasks:
                data += peer.read()
                await trio.lowlevel.checkpoint()
        first, *pongs, last = parsed(data + peer.read())
    assert (first, pongs[-1], last) == ((BINARY, message), (PONG, pings[-1]), (CLOSE, b"\x03\xe8"))
    assert len(pongs) <= CONTROL_BYTES_MAX // 100 + 1


@pytest.mark.trio
@pytest.mark.parametrize("closes_first", ["client", "node"])
async def test_no_message_follows_the_close_frame_of_the_node(closes_first: str) -> None:
    with connected() as peer:
        if closes_first == "client":
            peer.node.unwrap(_close(1000))
        await peer.node.send_eof()
        assert not peer.node.send_now(b"late") and peer.node.begin_send(b"late") is None
        await peer.node.send_all(b"late")
        peer.node.unwrap(_close(1000))
        assert peer.heard() == [(CLOSE, b"\x03\xe8")]
