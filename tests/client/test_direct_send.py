"""A lone message leaves in the step of its caller. All promises hold there, too, whatever the system takes of it."""

from __future__ import annotations

import os

import anyio
import anyio.lowlevel
import pytest
from client.loopback import QUICK, Loopback
from support.client.mixed_publishes import Mix, payloads_of
from support.client.scenarios import connect, ending, go, read_all
from support.client.scripted_nodes import node
from support.client.slow_connection import SlowConnection, publishing, settled
from support.client.socket_spy import PARTS, SocketSpy, Write
from support.virtual_time import all_idle

import lanyinglog
from lanyinglog.client.network.connection import SEND_BYTES
from lanyinglog.client.producer import accumulator
from lanyinglog.client.timing import Timing
from lanyinglog.errors import NotSent, OutcomeUnknown
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Ping, Publish


@pytest.fixture
def spy(monkeypatch: pytest.MonkeyPatch) -> SocketSpy:
    return SocketSpy(monkeypatch)


def test_who_publishes_one_after_the_other_sends_all_but_the_first_himself(
    cluster: Loopback, backend: str, spy: SocketSpy
) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            for index in range(5):
                assert (await client.publish("t", b"%d" % index)).seq == index + 1
                assert len(spy.sizes) == index

    go(backend, main)


def test_messages_of_one_moment_still_share_a_batch(cluster: Loopback, backend: str) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            for _ in range(3):
                async with anyio.create_task_group() as tasks:
                    for _ in range(9):
                        tasks.start_soon(client.publish, "t", b"x")
        batches = len(list(iter(lambda: cluster.submitted.acquire(blocking=False), False)))
        assert batches == 3

    go(backend, main)


def test_a_batch_that_follows_a_lone_batch_is_sent_within_its_call(
    cluster: Loopback, backend: str, spy: SocketSpy
) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            for _ in range(3):
                await client.publish_batch([("orders", b"1"), ("mails", b"2")])
                await all_idle()
        assert len(spy.sizes) == 2

    go(backend, main)


@pytest.mark.parametrize("is_awaited", [False, True])
def test_what_waited_for_an_answer_leaves_with_it_unless_a_task_may_add_more(
    cluster: Loopback, backend: str, spy: SocketSpy, monkeypatch: pytest.MonkeyPatch, is_awaited: bool
) -> None:
    monkeypatch.setattr(accumulator, "COALESCE_S", 60)

    async def main() -> None:
        async with connect(cluster) as client, client.publisher() as publisher:
            await publisher.send("t", b"1")
            await publisher.send("t", b"2")
            await publisher.flush()
            cluster.log.held = True
            first = await publisher.send("t", b"3")
            await settled(lambda: not publisher._sender.queued_bytes)
            second = await publisher.send("t", b"4")
            await all_idle()
            cluster.do(cluster.log.release)
            if is_awaited:
                await first
            assert (await second).seq == 4
            assert len(spy.sizes) == (0 if is_awaited else 1)

    go(backend, main)


def test_a_message_that_is_due_sooner_does_not_wait_for_the_timer_of_another(cluster: Loopback, backend: str) -> None:
    """The task that sends is not woken if its timer ends in time anyway. Here no answer or ping wakes it either."""

    async def main() -> None:
        async with (
            lanyinglog.connect(cluster.servers, timing=Timing(silence_s=600)) as client,
            client.publisher() as publisher,
            client.publisher(linger=60) as slow,
        ):
            await client.publish("t", b"")
            cluster.log.held = True
            for _ in range(3):
                await slow.send("t", b"lingers")
                await all_idle()
                await publisher.send("t", b"does not")
                await settled(lambda: not publisher._sender.queued_bytes)
            cluster.do(cluster.log.release)

    go(backend, main)


@pytest.mark.parametrize("tasks", [1, 2])
def test_few_callers_of_all_kinds_keep_the_order_of_the_calls(
    cluster: Loopback, backend: str, spy: SocketSpy, tasks: int
) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            async with client.publisher() as quick, client.publisher(linger=0.002, compression="lz4") as slow:
                mix = Mix(client, [quick, slow], seed=tasks)

                async def call() -> None:
                    for _ in range(150):
                        await mix.call()

                async with anyio.create_task_group() as group:
                    for _ in range(tasks):
                        group.start_soon(call)
            assert payloads_of(await read_all(client)) == mix.sent
        assert tasks > 1 or len(spy.sizes) >= 10  # how often one of two callers is alone depends on the scheduler

    go(backend, main)


@pytest.mark.parametrize("write", PARTS.values(), ids=PARTS)
@pytest.mark.parametrize("size", [1, SEND_BYTES // 2, SEND_BYTES - 62, SEND_BYTES + 1])  # one fits, but not its frame
def test_what_the_system_does_not_take_leaves_before_anything_else(
    cluster: Loopback, backend: str, spy: SocketSpy, write: Write, size: int
) -> None:
    async def main() -> None:
        spy.write = write
        async with connect(cluster) as client, client.publisher() as publisher:
            await client.publish("t", b"0")
            connections = cluster.proxies[0].connections
            await publisher.send("t", b"1" * size)
            await publisher.send("t", b"2")
            assert (await client.publish("t", b"3")).seq == 4
            assert cluster.proxies[0].connections == connections, "no connection broke"
            assert [payload[:1] for payload in payloads_of(await read_all(client))] == [b"0", b"1", b"2", b"3"]

    go(backend, main)


def test_a_connection_that_breaks_in_that_step_costs_nothing(cluster: Loopback, backend: str, spy: SocketSpy) -> None:
    async def main() -> None:
        async with connect(cluster) as client:

            def cut(descriptor: int, data: bytes) -> int:
                taken = os.write(descriptor, data[: len(data) * len(spy.sizes) // 10])
                cluster.do(cluster.proxies[0].cut)
                return taken

            for index in range(11):
                spy.write = os.write
                while not spy.sizes or client._sender._is_single is False:  # so that the next one leaves directly
                    await client.publish("warm", b"")
                spy.sizes, spy.write = [0] * index, cut
                await client.publish("t", b"%d" % index)
            assert payloads_of(await read_all(client, "t")) == [b"%d" % index for index in range(11)]

    go(backend, main)


def test_a_caller_who_is_cancelled_already_sends_nothing(cluster: Loopback, backend: str, spy: SocketSpy) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            await client.publish("t", b"1")
            with anyio.CancelScope() as scope:
                scope.cancel()
                await client.publish("t", b"cancelled")
            assert scope.cancelled_caught and not spy.sizes
            await client.publish("t", b"2")
            assert payloads_of(await read_all(client)) == [b"1", b"2"]

    go(backend, main)


def test_a_message_that_has_left_is_not_taken_back_and_one_behind_it_is(
    cluster: Loopback, backend: str, spy: SocketSpy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accumulator, "COALESCE_S", 60)

    async def main() -> None:
        async with connect(cluster) as client:
            await client.publish("t", b"1")
            cluster.log.held = True
            with pytest.raises(OutcomeUnknown):
                await client.publish("t", b"2", timeout=0.05)
            with pytest.raises(NotSent):
                await client.publish("t", b"behind it", timeout=0.05)
            assert len(spy.sizes) == 1
            cluster.do(cluster.log.release)
            await client.publish("t", b"3")
            assert payloads_of(await read_all(client)) == [b"1", b"2", b"3"]

    go(backend, main)


def test_a_server_that_falls_silent_is_given_up(cluster: Loopback, backend: str, spy: SocketSpy) -> None:
    async def main() -> None:
        asked: list[int] = []

        def answer(request: int, message: object) -> list[bytes]:
            asked.append(request)
            return [to_frame(Acked(1, 1, 1), request)] if len(asked) == 1 else []

        evil = cluster.serve(node({Publish: answer, Ping: lambda request, message: []}))
        async with lanyinglog.connect(evil, timing=QUICK) as client:
            await client.publish("t", b"1")
            assert await ending(client.publish("t", b"2", timeout=2)) is OutcomeUnknown
            assert len(spy.sizes) == 1 and len(asked) > 2, "it was sent again on another connection"

    go(backend, main)


class HastyConnection(SlowConnection):
    """Its node answers as soon as a message begins to arrive."""

    may_send_now = True

    def send_now(self, message: WireMessage, request: int) -> bool:
        assert len(self.begun) == len(self.sent), "into the middle of another frame"
        return False

    async def send(self, message: WireMessage, request: int) -> None:
        self._unanswered.append(request)
        self._taken.set()
        await super().send(message, request)
        self._unanswered.remove(request)


def test_nothing_gets_into_a_frame_that_was_answered_before_its_end(backend: str) -> None:
    async def main() -> None:
        conn = HastyConnection(answers=True)
        async with publishing(conn) as publisher:
            conn.allowed.release()
            await (await publisher.send("t", b"1"))
            await settled(lambda: len(conn.sent) == 1)
            assert publisher._sender._is_single
            await (await publisher.send("t", b"2"))
            pending = await publisher.send("t", b"3")
            for _ in range(20):
                await anyio.lowlevel.checkpoint()
            assert (len(conn.begun), pending.done) == (2, False)
            conn.allowed.release()
            await pending

    go(backend, main)


def test_a_closed_client_sends_nothing(cluster: Loopback, backend: str, spy: SocketSpy) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            await client.publish("t", b"1")
        with pytest.raises(NotSent):
            await client.publish("t", b"2")
        assert not spy.sizes

    go(backend, main)
