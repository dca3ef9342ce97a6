"""A flood of connections or handshakes from one address delays only that address."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from lanyinglog.net import accept
from lanyinglog.net.accept import FairListener, HandshakeLimiter
from lanyinglog.net.by_address import ByAddress
from lanyinglog.net.sockets import address_of

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]


@asynccontextmanager
async def _fair_listener(
    waiting_max: int = accept.WAITING_MAX, at_once: int = 1
) -> AsyncIterator[tuple[FairListener, Callable[[str], Awaitable[trio.SocketStream]]]]:
    """A listener, and what connects to it from an address of this machine."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    opened, port = [], listener.socket.getsockname()[1]

    async def connect(address: str) -> trio.SocketStream:
        opened.append(await trio.open_tcp_stream("127.0.0.1", port, local_address=address))
        return opened[-1]

    async with FairListener(listener, waiting_max=waiting_max, at_once=at_once) as fair:
        yield fair, connect
    with pytest.raises(OSError, match=r"(?i)refused|attempts"):
        await connect("127.0.0.1")
    for stream in opened:
        await stream.aclose()


async def _hosts(listener: FairListener, count: int) -> str:
    """The last numbers of the addresses from which the next connections come."""
    with trio.fail_after(5):
        accepted = [await listener.accept() for _ in range(count)]
    hosts = "".join(address_of(stream).partition(":")[0][-1] for stream in accepted)
    for stream in accepted:
        await stream.aclose()
    return hosts


async def test_a_flood_of_connections_waits_behind_itself() -> None:
    async with _fair_listener() as (listener, connect):
        for host in "1111111232":
            await connect(f"127.0.0.{host}")
        assert await _hosts(listener, 10) == "1231211111"
        await connect("127.0.0.4")
        assert await _hosts(listener, 1) == "4"


async def test_several_connections_can_share_one_pass_of_the_event_loop() -> None:
    async with _fair_listener(at_once=3) as (listener, connect):
        for _ in range(5):
            await connect("127.0.0.1")
        accepted = [await listener.accept()]
        for yields in (True, False, False, True):
            with trio.testing.assert_checkpoints() if yields else trio.testing.assert_no_checkpoints():
                accepted.append(await listener.accept())
        for stream in accepted:
            await stream.aclose()


async def test_a_connection_that_was_taken_over_is_not_accepted_again() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    taken: list[socket.socket] = []

    def take(accepted: socket.socket) -> bool:
        taken.append(accepted)
        return len(taken) == 1

    async with FairListener(listener, take) as fair:
        assert listener.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT)
        address = listener.socket.getsockname()
        async with await trio.open_tcp_stream(*address) as first, await trio.open_tcp_stream(*address) as second:
            await first.send_all(b"1")  # the system keeps silent ones back
            await second.send_all(b"2")
            async with await fair.accept() as accepted:
                assert accepted.socket.getpeername() == second.socket.getsockname()
            with taken[0] as plain:
                assert plain.getpeername() == first.socket.getsockname()
                assert plain.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY), "small frames would wait"
                assert not plain.getblocking()


async def test_a_port_needs_no_option_that_the_system_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accept, "_OPTIONS", {"TCP_MAXSEG": 1, "TCP_OF_ANOTHER_SYSTEM": 1})
    async with _fair_listener() as (listener, connect):
        await connect("127.0.0.1")
        assert await _hosts(listener, 1) == "1"


async def test_of_too_many_that_wait_the_newest_of_the_busiest_address_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accept, "ACCEPTED_AT_ONCE", 3)
    async with _fair_listener(waiting_max=3) as (listener, connect):
        flood = [await connect("127.0.0.1") for _ in range(4)]
        await connect("127.0.0.2")
        assert await _hosts(listener, 4) == "1121"
        assert await flood[3].receive_some() == b""


async def test_a_flood_from_many_addresses_does_not_hold_the_node_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """For each connection too many, the node once looked at all addresses."""
    looked = 0

    class Counted(ByAddress[socket.socket]):
        def of(self, network: str) -> dict[socket.socket, None]:
            nonlocal looked
            looked += 1
            return super().of(network)

    monkeypatch.setattr(accept, "ByAddress", Counted)
    async with _fair_listener(waiting_max=50) as (listener, connect):
        for host in range(1, 101):
            await connect(f"127.0.1.{host}")
        await _hosts(listener, 2)
        assert looked < 500


@pytest.mark.parametrize(("burst_max", "least_s"), [(9, 0.0), (2, 3.0)])
async def test_only_a_flood_is_slowed_down(burst_max: int, least_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    """All clients of a node that died come at once, and must not wait."""
    monkeypatch.setattr(accept, "BURST_MAX", burst_max)
    monkeypatch.setattr(accept, "ACCEPT_PAUSE_S", 1.0)
    async with _fair_listener() as (listener, connect):
        for _ in range(6):
            await connect("127.0.0.1")
        began = trio.current_time()
        assert await _hosts(listener, 6) == "111111"
        assert least_s <= trio.current_time() - began < least_s + 1


async def test_a_client_that_left_during_a_flood_delays_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients lose patience and come again. If all their old connections were served first, nobody would get in."""
    monkeypatch.setattr(accept, "BURST_MAX", 0)
    monkeypatch.setattr(accept, "ACCEPT_PAUSE_S", 1.0)
    async with _fair_listener() as (listener, connect):
        impatient = [await connect("127.0.0.1") for _ in range(9)]
        assert await _hosts(listener, 1) == "1"
        for stream in impatient[1:]:
            await stream.aclose()
        for _ in range(2):
            await connect("127.0.0.1")
        began = trio.current_time()
        async with await listener.accept() as accepted:
            assert not accept._has_closed(accepted.socket)
        assert trio.current_time() - began < 2


async def test_the_oldest_of_too_many_handshakes_is_evicted(autojump_clock: trio.testing.MockClock) -> None:
    handshakes, ended = HandshakeLimiter(most=2, within_s=10.0), []

    async def stay(name: str) -> None:
        try:
            with handshakes.slot():
                await trio.sleep_forever()
        except trio.TooSlowError:
            ended.append((name, trio.current_time()))

    async with trio.open_nursery() as nursery:
        started = trio.current_time()
        for name in ("first", "second", "third"):
            nursery.start_soon(stay, name)
            await trio.sleep(1)
        with handshakes.slot():
            pass  # a quick peer gets through, and makes room again
        nursery.start_soon(stay, "fourth")
    assert [(name, round(at - started)) for name, at in ended] == [
        ("first", 2),
        ("second", 3),
        ("third", 12),
        ("fourth", 13),
    ]
