"""Browsers speak the client protocol over WebSockets, with this node or through it with the leader."""

from __future__ import annotations

import errno
import gc
import os
import random
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any
from weakref import ref

import h11
import pytest
import trio
import trio.testing
from gateway.web_port import served
from session.harness import Client, Sessions, batch, fill, open_sessions
from support.certificates import Authority
from support.memory_service import MemoryLogService
from support.ports import dead_address
from support.virtual_time import all_idle
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, BytesMessage, CloseConnection, Event, Ping, Request, TextMessage
from wsproto.frame_protocol import FrameProtocol

from lanyinglog.access.certificates import MARK
from lanyinglog.gateway.endpoints import ws_endpoint
from lanyinglog.gateway.http.websocket_handshake import parse_upgrade
from lanyinglog.gateway.server import serve_web
from lanyinglog.limits import Limits
from lanyinglog.net import websocket
from lanyinglog.net.tls.context import Tls
from lanyinglog.net.tls.stream import encrypted
from lanyinglog.net.websocket import PING_S, SILENCE_S_MAX, SUBPROTOCOL, WebSocket
from lanyinglog.net.writer import sender_of
from lanyinglog.session import hub, registry
from lanyinglog.session.poller import Poller
from lanyinglog.session.receiver import FRAME_S_MAX
from lanyinglog.session.registry import ClientInfo
from lanyinglog.session.requests import serve_session
from lanyinglog.session.subscription import INLINE_BYTES_MAX
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.replies import Acked, Unsubscribed
from lanyinglog.wire.requests import HELLO_BYTES_MAX, TOKEN_BYTES_MAX, Hello, OperationRequest, Publish, Unsubscribe

pytestmark = pytest.mark.trio


class Browser(trio.abc.Stream):
    """The other end of a WebSocket, as a stream of bytes. ``document`` has all events that were no such bytes."""

    def __init__(self, socket: trio.SocketStream) -> None:
        self.socket = socket
        self.wire = WSConnection(ConnectionType.CLIENT)
        self.told: list[Event] = []
        self.answers_pings = True

    @classmethod
    async def opened(cls, port: int, path: str = "/ws", own: str = "127.0.0.1") -> Browser:
        browser = cls(await trio.open_tcp_stream("127.0.0.1", port, local_address=own))
        await browser.say(Request(host=f"localhost:{port}", target=path, subprotocols=[SUBPROTOCOL]))
        while not browser.told:
            browser.wire.receive_data(await browser.socket.receive_some())
            browser.told += browser.wire.events()
        assert browser.told == [AcceptConnection(subprotocol=SUBPROTOCOL)]
        browser.told.clear()
        return browser

    async def say(self, event: Event) -> None:
        await self.socket.send_all(self.wire.send(event))

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Cuts it into messages that match no frame."""
        for at in range(0, len(data), 50_000):
            await self.say(BytesMessage(bytes(data[at : at + 50_000])))

    async def wait_send_all_might_not_block(self) -> None:
        pass

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        while True:
            received = b""
            for event in self.wire.events():
                if isinstance(event, BytesMessage):
                    received += event.data
                else:
                    self.told.append(event)
                    if isinstance(event, Ping) and self.answers_pings:
                        await self.say(event.response())
            if received:
                return received
            arrived = await self.socket.receive_some(4_096)
            if not arrived:
                return b""
            self.wire.receive_data(arrived)

    async def aclose(self) -> None:
        await self.socket.aclose()


def port_of(service: MemoryLogService) -> int:
    """The port for clients of a node that is `served`."""
    assert service.client is not None
    return int(service.client.rpartition(":")[2])


@asynccontextmanager
async def web_of(node: Sessions, tls: Tls | None = None) -> AsyncIterator[int]:
    """The web port of ``node``."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_web, [listener], node.context, tls)
        yield listener.socket.getsockname()[1]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("taken", [1, 3, 11, 5_000, 1 << 30])
async def test_a_stream_is_whole_whatever_the_system_takes_at_once(taken: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def reluctant(socket: trio.abc.Stream | socket.socket) -> Callable[..., int]:
        send_now = sender_of(socket)
        assert send_now is not None
        return lambda *parts: send_now(b"".join(parts)[:taken])

    monkeypatch.setattr(websocket, "sender_of", reluctant)
    monkeypatch.setattr(hub, "write", lambda descriptor, data: os.write(descriptor, data[:taken]))
    service = MemoryLogService()
    fill(service, [batch(one, size=900_000) for one in range(1, 9)])
    async with open_sessions(service) as node, web_of(node) as port:
        client = Client(await Browser.opened(port))
        await client.hello()
        reader = await client.subscribe()
        await all_idle()  # the system has taken what it takes
        found = await reader.messages(8)
        assert [one.payload[:3] for one in found] == [b"%d.0" % one for one in range(1, 9)]
        await client.publish(batch(1, size=900_000, producer=2), 5, Acked)
        assert len((await reader.messages(1))[0].payload) == 900_000
        assert await client.is_served()


async def test_messages_are_whole_wherever_the_network_cuts_them() -> None:
    source = random.Random(7)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        for _ in range(300):
            browser, wire = WebSocket(ours), FrameProtocol(client=True, extensions=[])
            payloads = [source.randbytes(source.choice((0, 1, 4, 125, 126, 900))) for _ in range(6)]
            sent = [bytes(frame) for one in payloads for frame in (wire.pong(), wire.send_data(one, fin=True))]
            pieces = [sent.pop(0) for _ in range(source.randrange(12))]
            rest = b"".join(sent)
            while rest:
                cut = source.randrange(1, 200)
                pieces, rest = [*pieces, rest[:cut]], rest[cut:]
            assert b"".join(map(browser.unwrap, pieces)) == b"".join(payloads)
        like_a_message = b"\x82\x83" + bytes(4) + b"abc"
        browser = WebSocket(ours)
        assert browser.unwrap(b"\x82\x89" + bytes(4)) + browser.unwrap(like_a_message) == like_a_message


async def test_a_hello_with_a_token_needs_no_parser_of_its_own() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        browser, wire = WebSocket(ours), FrameProtocol(client=True, extensions=[])
        for payload in map(random.Random(7).randbytes, (125, 126, 900, 65_535)):
            assert browser.unwrap(bytes(wire.send_data(payload, fin=True))) == payload
        assert "_frames" not in vars(browser)


async def test_a_text_message_ends_its_connection_with_a_reason() -> None:
    async with open_sessions() as node, web_of(node) as port:
        other, browser = Client(await Browser.opened(port)), await Browser.opened(port)
        await other.hello()
        await browser.say(TextMessage("hello"))
        assert await browser.receive_some() == b""
        assert browser.told == [CloseConnection(1003, "send binary messages")]
        assert await other.is_served()


async def test_a_silent_browser_is_asked_and_then_given_up(autojump_clock: trio.testing.MockClock) -> None:
    async with open_sessions() as node, web_of(node) as port:
        browser = await Browser.opened(port)
        client = Client(browser)
        await client.hello()
        with trio.move_on_after(3 * SILENCE_S_MAX):
            await browser.receive_some()
            raise AssertionError("it answers pings, and is given up all the same")
        assert len(browser.told) == 3 * SILENCE_S_MAX // PING_S
        browser.answers_pings = False
        since = trio.current_time()
        assert await browser.receive_some() == b""
        assert trio.current_time() - since <= SILENCE_S_MAX


async def test_a_browser_has_to_speak_in_time(autojump_clock: trio.testing.MockClock) -> None:
    """The poller reads its socket, so the time runs in another way than for other streams."""
    async with open_sessions() as node, web_of(node) as port:
        began = trio.current_time()
        silent = await Browser.opened(port)
        assert b"a hello" in await silent.receive_some()
        assert trio.current_time() - began == pytest.approx(Limits().handshake_s_max, abs=0.1)
        client = Client(await Browser.opened(port))
        await client.hello()
        await client.subscribe()
        began = trio.current_time()
        await client.stream.send_all(to_frame(OperationRequest("status", {}), 2)[:9])
        assert b"the rest of a frame" in await client.stream.receive_some()
        assert trio.current_time() - began == pytest.approx(FRAME_S_MAX, abs=0.1)


@pytest.mark.parametrize("missed", [0, 3])
async def test_a_browser_that_only_listens_needs_no_task(missed: int) -> None:
    """Also if its request came later than its connection, or if it has missed a few messages."""
    service = MemoryLogService()
    fill(service, [batch(number) for number in range(1, missed + 1)])
    async with open_sessions(service) as node, web_of(node) as port:
        await trio.testing.wait_all_tasks_blocked()
        tasks = trio.lowlevel.current_statistics().tasks_living
        clients = [Client(await Browser.opened(port)) for _ in range(5)]
        for client in clients:
            await client.hello()
            assert len(await (await client.subscribe()).until(missed)) == missed
        await trio.testing.wait_all_tasks_blocked()
        assert trio.lowlevel.current_statistics().tasks_living == tasks
        for client in clients:
            await client.stream.aclose()
        await all_idle()
        assert not len(node.context.registry)


async def test_a_socket_that_the_poller_cannot_register_ends_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    add, errors = Poller.add, [OSError(errno.ENOSPC, "no room")]

    def add_later(*given: Any, **options: Any) -> None:
        if errors:
            raise errors.pop()
        add(*given, **options)

    monkeypatch.setattr(Poller, "add", add_later)
    async with open_sessions() as node, web_of(node) as port:
        for _ in range(2):
            client = Client(await Browser.opened(port))
            await client.hello()
            await client.stream.aclose()
        assert not errors


async def test_nothing_stays_of_a_subscription_that_began_a_task() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, size=2 * INLINE_BYTES_MAX)])
    async with open_sessions(service) as node, web_of(node) as port:
        client = Client(await Browser.opened(port))
        await client.hello()
        await (await client.subscribe()).push()
        (client_info,) = node.context.registry._clients
        subscription = ref(client_info.subscriptions[7])
        await client.ask(Unsubscribe(), 7, Unsubscribed)
        assert await client.is_served()
        gc.collect()
        assert subscription() is None
        await client.stream.aclose()


@pytest.mark.parametrize("says_hello", [False, True])
async def test_a_browser_hears_that_its_node_stops(says_hello: bool) -> None:
    async with open_sessions() as node:
        async with web_of(node) as port:
            client = Client(await Browser.opened(port))
            if says_hello:
                await client.hello()
                await client.subscribe()
        await client.expect_error("shutting_down", 0)
        await client.stream.aclose()


async def test_nobody_looks_at_a_browser_that_has_left(autojump_clock: trio.testing.MockClock) -> None:
    """The garbage collector runs seldom, so there may still be something of it."""
    gc.disable()
    try:
        async with open_sessions() as node, web_of(node) as port:
            client = Client(await Browser.opened(port))
            await client.hello()
            await client.subscribe()
            await client.stream.aclose()
            await trio.sleep(2 * SILENCE_S_MAX)
            await Client(await Browser.opened(port)).hello()
    finally:
        gc.enable()


async def test_a_flood_of_tiny_messages_ends_its_connection() -> None:
    async with open_sessions() as node, web_of(node) as port:
        browser = await Browser.opened(port)
        await browser.socket.send_all(b"\x89\x80\0\0\0\0" * 2 * websocket.FRAMES_AT_ONCE_MAX)
        assert await browser.receive_some() == b""
        assert browser.told[-1] == CloseConnection(1008, "send larger messages")


async def test_a_rejected_client_that_keeps_sending_ends_nothing_else() -> None:
    """The refusal of its hello has ended its session, and then there is another mistake in the same bytes."""
    async with open_sessions() as node, web_of(node) as port:
        good = Client(await Browser.opened(port))
        await good.hello()
        node.context.authenticator.is_open = False
        anonymous = Client(await Browser.opened(port))
        await anonymous.stream.send_all(to_frame(Hello(client="x"), 0) + to_frame(OperationRequest("status", {}), 2))
        await anonymous.expect_error("bad_token", 0)
        assert await good.is_served()


async def test_browsers_without_a_token_take_no_slot_from_anybody() -> None:
    service = MemoryLogService()
    async with served(service, is_open=False, limits=Limits(connections_max=3)) as (_, port):
        silent = [await Browser.opened(port) for _ in range(9)]
        for one in silent[:3]:
            refused = Client(one)
            await refused.send(Hello(client="x"), 0)
            await refused.expect_error("bad_token", 0)  # and it does not close its side
        programs = [Client(await trio.open_tcp_stream("127.0.0.1", port_of(service))) for _ in range(3)]
        for program in programs:
            await program.hello()
            assert await program.is_served()
        for stream in (*silent, *(program.stream for program in programs)):
            await stream.aclose()


async def test_proxied_browsers_get_the_slots_at_the_leader_that_their_addresses_would_get() -> None:
    leader, follower = MemoryLogService(node="n1"), MemoryLogService(node="n2")
    async with served(leader, limits=Limits(connections_max=3)), served(follower) as (_, port):
        follower.leader_client = leader.client
        greedy = [Client(await Browser.opened(port, "/ws?to=leader")) for _ in range(4)]
        for one in greedy[:3]:
            await one.hello()
        await greedy[3].send(Hello(client="x"), 0)
        assert "3 clients" in (await greedy[3].expect_error("busy", 0)).message
        other = Client(await Browser.opened(port, "/ws?to=leader", own="127.0.0.2"))
        await other.hello()
        await greedy[2].expect_error("busy", 0)
        await other.subscribe()
        program = Client(await trio.open_tcp_stream("127.0.0.1", port_of(leader), local_address="127.0.0.3"))
        await program.hello()
        (row,) = (await program.do("clients"))["rows"]
        assert row["address"].startswith("127.0.0.2:")
        for client in (*greedy, other, program):
            await client.stream.aclose()


async def test_a_leader_hears_nothing_of_browsers_that_have_proven_nothing() -> None:
    follower, dialled = MemoryLogService(node="n2"), []
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with served(follower, is_open=False) as (_, port), trio.open_nursery() as nursery:

        async def note(socket: trio.SocketStream) -> None:
            dialled.append(socket)

        nursery.start_soon(trio.serve_listeners, note, [listener])
        follower.leader_client = "{}:{}".format(*listener.socket.getsockname())
        silent, anonymous = [Client(await Browser.opened(port, "/ws?to=leader")) for _ in range(2)]
        await anonymous.send(Hello(client="x"), 0)
        await anonymous.expect_error("bad_token", 0)
        await anonymous.expect_end()
        assert not dialled
        for client in (silent, anonymous):
            await client.stream.aclose()
        nursery.cancel_scope.cancel()


async def test_a_proxied_browser_gives_up_its_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "UNAUTHENTICATED_MAX", 1)
    follower = MemoryLogService(node="n2")
    follower.leader_client = dead_address()
    async with open_sessions(follower) as node, web_of(node) as port:
        silent = Client(await Browser.opened(port, "/ws?to=leader"))
        async with await trio.open_tcp_stream("127.0.0.1", port) as newcomer:
            await newcomer.send_all(b"G")  # the system holds a silent connection back for a second
            await silent.expect_end()
        await silent.stream.aclose()


@pytest.mark.parametrize("encrypts", [False, True], ids=["plain", "tls"])
async def test_a_browser_reaches_the_leader_through_any_node(
    encrypts: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tls = Tls(Authority(tmp_path).issue("node", "127.0.0.1")) if encrypts else None
    monkeypatch.setattr(ws_endpoint, "LEADER_CHECK_S", 0.01)
    leader, follower = MemoryLogService(node="n1"), MemoryLogService(node="n2")
    async with open_sessions(leader) as there, open_sessions(follower) as here, web_of(here, tls) as port:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")

        async def serve(socket: trio.SocketStream) -> None:
            if tls is None:
                await serve_session(socket, there.context)
            else:
                stream = await encrypted(socket, tls.server, to=None)
                await serve_session(stream, there.context, ClientInfo(certificate=stream.certificate))

        await there.context.authenticator.key_set("cert:*", public=MARK)  # this binds no node
        await there.context.authenticator.key_set("anyone", publish=["status"])
        there.nursery.start_soon(trio.serve_listeners, serve, [listener])
        follower.leader_client = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        browser = await Browser.opened(port, "/ws?to=leader")
        client = Client(browser)
        await client.hello()
        await client.publish(batch(1, size=900_000), 5, Acked)
        assert (leader.last_seq, follower.last_seq) == (3, 0), "the first ones tell of the rules"
        await client.send(OperationRequest("log_set", {"messages": 1}), 6)
        await client.expect_error("forbidden", 6)  # the leader trusts the node, but not who comes through it
        here.context.authenticator.is_open = False
        await here.context.authenticator.key_set("anyone", publish=["status"])  # in a real log, all nodes have the rule
        await _may_publish_the_status_alone(Client(await Browser.opened(port, "/ws?to=leader")))
        assert there.context.authenticator.is_open, "it would let everybody do more who comes to itself"
        follower.leader_client = dead_address()
        await client.expect_end()
        assert browser.told == [CloseConnection(1000, "")]


async def _may_publish_the_status_alone(anonymous: Client) -> None:
    await anonymous.hello()
    await anonymous.publish(batch(1, "status", producer=3), 5, Acked)
    await anonymous.send(Publish(batch(2, "orders", producer=3)), 6)
    assert "allowed: status" in (await anonymous.expect_error("bad_token", 6)).message


async def test_the_proxy_reports_a_hello_that_is_too_long() -> None:
    follower = MemoryLogService(node="n2")
    async with open_sessions(MemoryLogService()) as there, open_sessions(follower) as here, web_of(here) as port:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        there.nursery.start_soon(trio.serve_listeners, partial(serve_session, context=there.context), [listener])
        follower.leader_client = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        for size, code in ((TOKEN_BYTES_MAX + 1, "bad_token"), (HELLO_BYTES_MAX, "frame_too_large")):
            client = Client(await Browser.opened(port, "/ws?to=leader"))
            await client.send(Hello(client="x", token="x" * size), 0)
            await client.expect_error(code, 0)
            await client.expect_end()


_REQUEST = (
    b"GET /ws HTTP/1.1\r\nHost: localhost:1\r\nUser-Agent: A B  (C)\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)
_PIECES = (
    b"| |\t|\r|\n|\r\n|\r\n |:|: |\0|\xff|x|\r\nX-Y: |\r\n\r\n|\r\nHost: a|\r\nTransfer-Encoding: chunked|"
    b"\r\nContent-Length: 2|\r\nExpect: 100-continue"
).split(b"|")


async def test_a_request_that_is_read_without_h11_means_the_same_to_h11() -> None:
    """Wherever something else is in it, or something is missing."""
    assert parse_upgrade(_REQUEST) is not None
    for at in range(len(_REQUEST) + 1):
        for piece in _PIECES:
            for skipped in (0, 1, 2):
                data = _REQUEST[:at] + piece + _REQUEST[at + skipped :]
                headers = parse_upgrade(data)
                if headers is None:
                    continue
                connection = h11.Connection(h11.SERVER)
                connection.receive_data(data)
                head = connection.next_event()
                assert isinstance(head, h11.Request), data
                assert (head.method, head.target, head.http_version) == (b"GET", b"/ws", b"1.1")
                assert [(name.decode(), value.decode("latin-1")) for name, value in head.headers] == list(
                    headers.items()
                )
                assert connection.trailing_data == (b"", False)
                assert isinstance(connection.next_event(), h11.EndOfMessage)  # there is no body
