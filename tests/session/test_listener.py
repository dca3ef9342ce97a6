"""Real sockets: the node accepts clients up to its limit, tells others that it is busy, and ends all when it stops."""

from __future__ import annotations

import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing
from session.harness import CLUSTER, NODE, Client, batch, fill
from structlog.testing import capture_logs
from support.memory_service import MemoryLogService

from lanyinglog.access.rejections import rejected_connections
from lanyinglog.limits import Limits
from lanyinglog.log_throttle import EXAMPLES_MAX
from lanyinglog.session import registry
from lanyinglog.session.listener import serve_clients
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.replies import Acked, Error
from lanyinglog.wire.requests import Hello

pytestmark = pytest.mark.trio


class ClientPort:
    """The address to connect to, and a way to stop."""

    def __init__(self, port: int, scope: trio.CancelScope) -> None:
        self.port = port
        self.scope = scope

    async def connect(self, address: str = "127.0.0.1") -> Client:
        return Client(await trio.open_tcp_stream("127.0.0.1", self.port, local_address=address))

    async def client(self, address: str = "127.0.0.1") -> Client:
        client = await self.connect(address)
        await client.hello()
        return client

    async def refused(self, address: str = "127.0.0.1") -> Error:
        """The error for a client that gets no place."""
        client = await self.connect(address)
        await client.send(Hello(), 0)
        error = await client.expect_error("busy", 0)
        await client.expect_end()
        await client.stream.aclose()
        return error


@asynccontextmanager
async def client_port(service: MemoryLogService | None = None, **limits: int) -> AsyncIterator[ClientPort]:
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    served = service or MemoryLogService()
    async with trio.open_nursery() as nursery:
        await nursery.start(
            partial(
                serve_clients,
                listeners,
                served,
                node=NODE,
                cluster=CLUSTER,
                limits=Limits(**limits),
            )
        )
        yield ClientPort(listeners[0].socket.getsockname()[1], nursery.cancel_scope)
        nursery.cancel_scope.cancel()


async def test_clients_are_served_over_tcp() -> None:
    service = MemoryLogService()
    fill(service, [batch(number, count=100) for number in range(1, 51)])
    async with client_port(service) as at:
        client, other = await at.client(), await at.client()
        await client.publish(batch(1, producer=2), 1, Acked)
        reader = await other.subscribe()
        assert [message.seq for message in await reader.until(5_001)] == list(range(1, 5_002))
        await client.stream.aclose()
        await other.stream.aclose()


async def test_a_client_over_the_limit_gets_busy_until_another_disconnects() -> None:
    async with client_port(connections_max=2) as at:
        first, second = await at.client(), await at.client()
        assert "2 clients" in (await at.refused()).message
        assert await first.is_served()
        await second.stream.aclose()
        with trio.fail_after(5):
            while True:  # until the node has noticed
                fourth = await at.connect()
                try:
                    await fourth.hello()
                    break
                except (AssertionError, trio.BrokenResourceError):
                    await fourth.stream.aclose()
        assert await fourth.is_served()
        for client in (first, fourth):
            await client.stream.aclose()


async def test_connection_slots_are_shared_equally_between_addresses() -> None:
    async with client_port(connections_max=4) as at:
        greedy = [await at.client() for _ in range(4)]  # nobody else wants one yet
        others = []
        for newest in (3, 2):
            others.append(await at.client("127.0.0.2"))
            assert "your address holds the most" in (await greedy[newest].expect_error("busy", 0)).message
            await greedy[newest].expect_end()
        for address in ("127.0.0.1", "127.0.0.2"):
            assert "4 clients" in (await at.refused(address)).message
        others.append(await at.client("127.0.0.3"))
        served = [greedy[0], others[0], others[2]]
        assert all([await one.is_served() for one in served])
        for client in (*greedy, *others):
            await client.stream.aclose()


async def test_unauthenticated_connections_take_no_slot_and_evict_only_each_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(registry, "UNAUTHENTICATED_MAX", 4)
    async with client_port(connections_max=2) as at:
        patient = await at.connect("127.0.0.2")
        silent = [await at.connect() for _ in range(12)]
        assert "unauthenticated" in (await silent[0].expect_error("busy", 0)).message
        await patient.hello()
        client = await at.client()  # from the address of the silent ones
        assert await client.is_served() and await patient.is_served()
        for one in (patient, client, *silent):
            await one.stream.aclose()


async def test_hundreds_of_clients_of_one_address_may_connect_at_once_and_delay_their_hello() -> None:
    async with client_port() as at:
        clients = [await at.connect() for _ in range(600)]
        for client in clients:
            await client.hello()
        for client in clients:
            await client.stream.aclose()


async def test_a_flood_is_logged_once_a_minute_with_its_size_and_source(
    autojump_clock: trio.testing.MockClock,
) -> None:
    rejections = rejected_connections()
    with capture_logs() as logged:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rejections.run)
            await trio.sleep(100)
            for index in range(3 * EXAMPLES_MAX):  # for 30 s
                rejections.note("full", "192.0.2.1" if index % 2 else f"198.51.100.{index}")
                await trio.sleep(0.01)
            await trio.sleep(200)
            nursery.cancel_scope.cancel()
    assert [one["busiest"] for one in logged] == ["192.0.2.1"] * 2
    assert sum(one["count"] for one in logged) == 3 * EXAMPLES_MAX


async def test_garbage_over_tcp_ends_its_connection_and_no_other() -> None:
    async with client_port() as at:
        good = await at.client()
        for junk in (b"\xff" * 64, b"GET / HTTP/1.1\r\n\r\n", bytes(200_000), to_frame(Hello(), 0)[:-1] + b"\0"):
            bad = await at.connect()
            await bad.stream.send_all(junk)
            await bad.expect_error("protocol", 0)
            await bad.expect_end()
            await bad.stream.aclose()
            assert await good.is_served()
        await good.stream.aclose()


async def test_a_reset_ends_its_connection_and_no_other() -> None:
    async with client_port() as at:
        good, bad = await at.client(), await at.client()
        await bad.subscribe()
        assert isinstance(bad.stream, trio.SocketStream)
        bad.stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        bad.stream.socket.close()
        assert await good.is_served()
        await good.stream.aclose()


async def test_a_stopping_node_notifies_each_client_and_closes_the_port() -> None:
    async with client_port() as at:
        clients = [await at.client() for _ in range(3)]
        at.scope.cancel()
        with trio.CancelScope(shield=True):
            for client in clients:
                await client.expect_error("shutting_down", 0)
                await client.expect_end()
                await client.stream.aclose()
    with pytest.raises(OSError):
        await trio.open_tcp_stream("127.0.0.1", at.port)


async def test_a_slow_subscriber_over_tcp_is_read_no_further_than_its_buffers() -> None:
    service = MemoryLogService()
    fill(service, [batch(number, size=500_000) for number in range(1, 41)])  # 20 MB
    async with client_port(service) as at:
        slow, fast = await at.client(), await at.client()
        slow_reader = await slow.subscribe()
        reader = await fast.subscribe()
        assert len(await reader.until(40)) == 40
        total = service.read_calls
        assert total < 70  # 40 of the fast client, and those of the slow one that fit into the system's buffers
        assert len(await slow_reader.until(40)) == 40
        assert service.read_calls > total
        for client in (slow, fast):
            await client.stream.aclose()


async def test_a_process_without_a_client_port_keeps_running(nursery):
    serve = partial(serve_clients, [], MemoryLogService(), node=NODE, cluster=CLUSTER, limits=Limits())
    await nursery.start(serve)
    await trio.testing.wait_all_tasks_blocked()
    assert len(nursery.child_tasks) == 1
