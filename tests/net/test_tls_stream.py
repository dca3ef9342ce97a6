"""A node's TLS keeps order and loses nothing, whichever way bytes take. trio's own TLS is at the other end."""

from __future__ import annotations

import os
import random
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.testing
from support.certificates import Authority

from lanyinglog.net.sockets import why_broken
from lanyinglog.net.tls.context import LEFT, NO_TLS, Tls, presented_certificate
from lanyinglog.net.tls.session import TlsSession
from lanyinglog.net.tls.stream import TlsStream, encrypted
from lanyinglog.net.writer import SocketWriter

pytestmark = pytest.mark.trio
HOST = "127.0.0.1"


@pytest.fixture
def tls(tmp_path: Path) -> Tls:
    return Tls(Authority(tmp_path).issue("n1", HOST))


@asynccontextmanager
async def sockets() -> AsyncIterator[tuple[trio.SocketStream, trio.SocketStream]]:
    near, far = map(trio.SocketStream, trio.socket.socketpair())
    with trio.fail_after(20):
        async with near, far:
            yield near, far


@asynccontextmanager
async def connected(tls: Tls) -> AsyncIterator[tuple[TlsStream, trio.SSLStream]]:
    async with sockets() as (near, far):
        theirs = trio.SSLStream(far, tls.client, server_hostname=HOST)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(theirs.do_handshake)
            ours = await encrypted(near, tls.server, to=None)
        yield ours, theirs


def ciphers(tls: Tls, host: str = HOST) -> tuple[TlsSession, TlsSession]:
    dialler, dialled = TlsSession(tls.client, to=host), TlsSession(tls.server, to=None)
    dialled.handshake(dialler.handshake(dialled.handshake(dialler.handshake(None))))
    return dialler, dialled


@pytest.mark.parametrize("piece", [1, 100, 1 << 20])
async def test_bytes_may_arrive_in_any_pieces(tls: Tls, piece: int) -> None:
    dialler, dialled = ciphers(tls)
    sent = [b"a secret", bytes(40_000), b"x"]
    wire = b"".join(map(dialler.encrypt, sent))
    assert sent[0] not in wire
    assert b"".join(dialled.decrypt(wire[at : at + piece]) for at in range(0, len(wire), piece)) == b"".join(sent)


async def test_records_without_content_have_a_bound(tls: Tls) -> None:
    """Python can't ask for new keys, which would be the costly kind. Tickets have no content either."""
    tls.server.num_tickets = 200
    dialler, dialled = TlsSession(tls.client, to=HOST), TlsSession(tls.server, to=None)
    tickets = dialled.handshake(dialler.handshake(dialled.handshake(dialler.handshake(None))))
    with pytest.raises(ConnectionError, match="violated the TLS protocol"):
        dialler.decrypt(tickets)


async def test_the_name_that_resolvers_look_up_is_the_one_that_is_checked(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    assert ciphers(Tls(authority.issue("n1", "xn--strae-oqa.example")), "straße.example")[0].is_open
    assert presented_certificate(authority.issue("n1", "xn--strae-oqa.example"), "straße.example").name == "n1"
    with pytest.raises(ssl.SSLCertVerificationError):
        ciphers(Tls(authority.issue("n2", "strasse.example")), "straße.example")


async def test_no_copy_of_a_large_push_stays_behind(tls: Tls) -> None:
    async with connected(tls) as (ours, _):
        assert ours.begin_send(bytes(100_000)) is None


async def test_nothing_is_read_behind_a_gap(tls: Tls) -> None:
    dialler, dialled = ciphers(tls)
    dialler.encrypt(b"lost")
    with pytest.raises(ssl.SSLError):
        dialled.decrypt(dialler.encrypt(b"next"))


async def test_a_message_that_comes_with_the_handshake_wakes_the_reader_of_the_socket(tls: Tls) -> None:
    async def dial() -> None:
        cipher = TlsSession(tls.client, to=HOST)
        await far.send_all(cipher.handshake(None))
        await far.send_all(cipher.handshake(await far.receive_some()) + cipher.encrypt(b"hello"))

    async with sockets() as (near, far), trio.open_nursery() as nursery:
        nursery.start_soon(dial)
        descriptor, unwrap = (await encrypted(near, tls.server, to=None)).source
        assert unwrap(os.read(descriptor, 1_000)) == b"hello"


@pytest.mark.parametrize(("sent_bytes", "why"), [(b"GET / HTTP/1.1\r\n", NO_TLS), (b"\x16\x03", LEFT)])
async def test_a_failed_handshake_says_why(tls: Tls, sent_bytes: bytes, why: str) -> None:
    async with sockets() as (near, far):
        await far.send_all(sent_bytes)
        await far.send_eof()
        with pytest.raises(trio.BrokenResourceError) as caught:
            await encrypted(near, tls.server, to=None)
    assert why_broken(caught.value) == why


@pytest.mark.parametrize(("size", "in_halves"), [(2, False), (2, True), (16_000, True), (1 << 20, False)])
async def test_a_full_socket_loses_and_repeats_nothing(tls: Tls, size: int, in_halves: bool) -> None:
    """Of a small frame the system takes all or nothing, and of a large one a part."""

    def send_in_halves(frame: bytes) -> bool:
        descriptor, data = socket_writer.begin_send(frame)
        try:
            taken = os.write(descriptor, data)
        except BlockingIOError:
            taken = 0
        return taken == len(data) or socket_writer.end_send(frame, taken)

    async with connected(tls) as (ours, theirs), trio.open_nursery() as nursery:
        socket_writer, sent, heard = SocketWriter(ours), b"", b""
        nursery.start_soon(socket_writer.run, tuple)
        for _ in range(3):
            await trio.testing.wait_all_tasks_blocked()
            assert socket_writer.is_free
            while socket_writer.is_free:
                sent += (frame := random.randbytes(size))
                assert send_in_halves(frame) if in_halves else socket_writer.send_now(frame[:1], frame[1:])
            while len(heard) < len(sent):
                heard += await theirs.receive_some()
            assert heard == sent
        nursery.cancel_scope.cancel()


async def test_a_forged_record_breaks_the_stream(tls: Tls) -> None:
    async with connected(tls) as (ours, theirs):
        await theirs.transport_stream.send_all(b"\x17\x03\x03\x00\x20" + bytes(32))
        with pytest.raises(trio.BrokenResourceError):
            await ours.receive_some()


async def test_the_closing_message_ends_the_stream_and_nothing_is_kept_behind_it(tls: Tls) -> None:
    async with connected(tls) as (ours, theirs), trio.open_nursery() as nursery:
        await theirs.send_all(b"last words")
        nursery.start_soon(theirs.unwrap)  # its socket stays open
        assert [await ours.receive_some(), await ours.receive_some()] == [b"last words", b""]
        with pytest.raises(trio.BrokenResourceError):
            ours.source[1](b"more")
        nursery.cancel_scope.cancel()


def announced_hello(length: int, *, record_length: int = 4) -> bytes:
    return b"\x16\3\1" + record_length.to_bytes(2) + b"\1" + length.to_bytes(3)


@pytest.mark.parametrize("piece", [1, 9])
@pytest.mark.parametrize(
    ("sent", "why"),
    [(announced_hello(16_385), "hello exceeds 16 KiB"), (announced_hello(100, record_length=1), "too short")],
)
async def test_a_long_hello_is_refused_by_its_announced_length(tls: Tls, sent: bytes, why: str, piece: int) -> None:
    assert TlsSession(tls.server, to=None).handshake(announced_hello(16_384)) == b""
    dialled = TlsSession(tls.server, to=None)
    with pytest.raises(ConnectionError, match=why):
        for at in range(0, len(sent), piece):
            dialled.handshake(sent[at : at + piece])


async def test_a_handshake_that_goes_on_and_on_is_refused(tls: Tls) -> None:
    dialled = TlsSession(tls.server, to=None)
    dialled.handshake(announced_hello(16_000))
    with pytest.raises(ConnectionError, match="exceeds 32 KiB"):
        for _ in range(6_000):
            dialled.handshake(b"\x16\3\1\0\1\0")
