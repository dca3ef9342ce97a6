"""Accepted sockets are ready to serve, and a flood of handshakes locks nobody out."""

from __future__ import annotations

import socket

import pytest
import trio
import trio.testing
from support.virtual_time import all_idle

from lanyinglog.net import accept
from lanyinglog.net.accept import HandshakeLimiter, accept_connections
from lanyinglog.net.admission import REFUSALS_MIN, REFUSING_S, STARTS_PER_ROUND, AdmissionQueue
from lanyinglog.net.sockets import has_closed

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]


async def test_a_connection_is_accepted_with_the_options_that_the_system_has(monkeypatch):
    monkeypatch.setattr(accept, "_OPTIONS", {"TCP_MAXSEG": 1, "TCP_OF_ANOTHER_SYSTEM": 1, **accept._OPTIONS})
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    send, accepted = trio.open_memory_channel(1)
    queue = AdmissionQueue("test")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            lambda: accept_connections([listener], lambda *one: send.send_nowait(one), queue, with_data=True)
        )
        await trio.testing.wait_all_tasks_blocked()
        assert listener.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT)
        async with await trio.open_tcp_stream(*listener.socket.getsockname(), local_address="127.0.0.2") as client:
            await client.send_all(b"1")
            plain, network = await accepted.receive()
            assert network == "127.0.0.2" and not has_closed(plain)
        with plain:
            assert plain.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY), "small frames would wait"
            assert not plain.getblocking()
            await all_idle()
            assert has_closed(plain), "although its data is unread"
        nursery.cancel_scope.cancel()
    assert listener.socket.fileno() < 0


async def test_refusals_take_only_a_share_of_the_time_and_only_while_there_are_many(autojump_clock):
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    queue, refusal_s = AdmissionQueue("test", waiting_max=0), 0.001
    send, decided = trio.open_memory_channel(1)

    def on_accepted(plain, network):
        with plain:
            autojump_clock.jump(refusal_s)
            queue.submit(network, plain, send.send_nowait)

    async def seconds_for(connections):
        began = trio.current_time()
        for _ in range(connections):
            with socket.create_connection(listener.socket.getsockname()):
                await decided.receive()
        return trio.current_time() - began

    async with trio.open_nursery() as nursery:
        nursery.start_soon(accept_connections, [listener], on_accepted, queue)
        await seconds_for(STARTS_PER_ROUND + REFUSALS_MIN)
        assert await seconds_for(5) == pytest.approx(5 * refusal_s / accept.STORM_SHARE)
        await trio.sleep(REFUSING_S)
        assert await seconds_for(5) == pytest.approx(5 * refusal_s)
        nursery.cancel_scope.cancel()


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
