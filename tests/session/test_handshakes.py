"""A TLS port has room for a crowd of slow clients, within its process's file descriptors, and locks nobody out."""

from __future__ import annotations

import resource
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
import trio
from session.harness import CLUSTER, NODE
from support.certificates import Authority
from support.memory_service import MemoryLogService
from support.virtual_time import all_idle

from lanyinglog.limits import Limits
from lanyinglog.mqtt.server.listener import MqttListener
from lanyinglog.net.accept import HANDSHAKE_GRACE_S
from lanyinglog.net.sockets import has_closed
from lanyinglog.net.tls.context import PublicTls, Tls, client_context
from lanyinglog.net.tls.stream import encrypted
from lanyinglog.session.handshakes import SLOTS_MAX, SLOTS_MIN, handshake_limiter
from lanyinglog.session.listener import serve_clients

pytestmark = pytest.mark.trio
at_both_ports = pytest.mark.parametrize("kind", ["client", "mqtt"])
HANDSHAKE_S_MAX = 60


@dataclass(frozen=True, slots=True)
class TlsPort:
    number: int
    context: ssl.SSLContext
    streams: AsyncExitStack

    async def connect(self, address: str = "127.0.0.1") -> trio.SocketStream:
        stream = await trio.open_tcp_stream("127.0.0.1", self.number, local_address=address)
        return await self.streams.enter_async_context(stream)

    async def shake_hands(self, stream: trio.SocketStream) -> None:
        await encrypted(stream, self.context, to="127.0.0.1")


@asynccontextmanager
async def tls_port(kind: str, directory: Path) -> AsyncIterator[TlsPort]:
    authority = Authority(directory)
    files = authority.issue("node", "127.0.0.1")
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    limits = Limits(handshake_s_max=HANDSHAKE_S_MAX)
    serve = partial(serve_clients, service=MemoryLogService(), node=NODE, cluster=CLUSTER, limits=limits)
    async with AsyncExitStack() as streams, trio.open_nursery() as nursery:
        if kind == "client":
            await nursery.start(partial(serve, listeners, tls=Tls(files)))
        else:
            context = await nursery.start(serve, [])
            mqtt = MqttListener(context, nursery, None, is_open=True, unaltered=False)
            await mqtt.stop()  # it now closes each connection after its handshake, and needs no log with MQTT
            mqtt.listen(listeners, PublicTls(files.cert, files.key, None, on_error=pytest.fail))
        yield TlsPort(listeners[0].socket.getsockname()[1], client_context(authority.issue("client")), streams)
        nursery.cancel_scope.cancel()


def limit_files(monkeypatch: pytest.MonkeyPatch, files_max: int) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files_max, files_max))


@pytest.mark.parametrize(
    ("connections_max", "files_max", "clients", "slots"),
    [
        pytest.param(8, 20_000, 0, 1_024, id="few connections"),
        pytest.param(25_000, 524_288, 25_000, SLOTS_MAX, id="many connections"),
        pytest.param(25_000, resource.RLIM_INFINITY, 0, SLOTS_MAX, id="no limit on files"),
        pytest.param(25_000, 10_000, 0, 1_250, id="fewer files than connections"),
        pytest.param(25_000, 20_000, 12_000, 1_000, id="clients hold some files"),
        pytest.param(1_000, 1_024, 990, SLOTS_MIN, id="clients hold nearly all files"),
    ],
)
async def test_slots_follow_connections_max_within_the_free_files(
    monkeypatch: pytest.MonkeyPatch, connections_max: int, files_max: int, clients: int, slots: int
) -> None:
    limit_files(monkeypatch, files_max)
    assert handshake_limiter(Limits(connections_max=connections_max), range(clients)).slots == slots


async def test_handshakes_give_up_their_files_as_clients_are_admitted(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_files(monkeypatch, 800)
    clients: list[int] = []
    handshakes = handshake_limiter(Limits(handshake_s_max=HANDSHAKE_S_MAX), clients)

    async def stay_silent() -> None:
        with suppress(trio.TooSlowError), handshakes.slot():
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(stay_silent)
        await all_idle()
        assert len(nursery.child_tasks) == 100
        clients.extend(range(400))
        nursery.start_soon(stay_silent)
        await all_idle()
        assert len(nursery.child_tasks) == 50
        nursery.cancel_scope.cancel()


@at_both_ports
async def test_a_crowd_of_slow_clients_gets_in(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    limit_files(monkeypatch, 20_000)
    async with tls_port(kind, tmp_path) as port:
        crowd = [await port.connect() for _ in range(300)]
        await trio.sleep(2 * HANDSHAKE_GRACE_S)  # the time that each client needs
        await all_idle()
        assert sum(has_closed(stream.socket) for stream in crowd) == 0
        await port.shake_hands(crowd[0])


@at_both_ports
async def test_idle_sockets_hold_only_a_share_of_the_files(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_files(monkeypatch, 400)
    async with tls_port(kind, tmp_path) as port:
        idle = [await port.connect() for _ in range(200)]
        await all_idle()
        assert sum(not has_closed(stream.socket) for stream in idle) <= 400 // 8 + 400 // 4


@at_both_ports
@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.2"], ids=["their address", "another address"])
async def test_idle_sockets_keep_no_client_out(
    kind: str, address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There are more of them than the slots and the queue hold, and the client does not wait for their timeout."""
    limit_files(monkeypatch, 400)
    async with tls_port(kind, tmp_path) as port:
        for _ in range(200):
            await port.connect()
        with trio.fail_after(HANDSHAKE_S_MAX / 2):
            await port.shake_hands(await port.connect(address))
