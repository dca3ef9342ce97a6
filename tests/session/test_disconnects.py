"""A connection can end because of the client's fault or slowness, its leaving, the node's stop, or a defect. No other
connection notices."""

from __future__ import annotations

import logging

import pytest
import trio
import trio.testing
from session.harness import FIRST, PLENTY, Client, batch, fill, open_sessions
from support.cycles import without_collector
from support.memory_service import MemoryLogService
from wire.fuzz import Fuzzer

from lanyinglog.limits import Limits
from lanyinglog.log.status import NodeStatus
from lanyinglog.net.sockets import LINGER_S_MAX
from lanyinglog.session.connection import FLUSH_S_MAX, Session
from lanyinglog.session.receiver import FRAME_S_MAX
from lanyinglog.session.send_queue import SendQueue
from lanyinglog.wire.codec import CLIENT_MESSAGES, to_frame
from lanyinglog.wire.replies import Acked, Error, Pong
from lanyinglog.wire.requests import Hello, Ping, Publish, Status, Subscribe

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("streams")]
HANDSHAKE_S = Limits().handshake_s_max


async def ends_with(client: Client, code: str) -> Error:
    """The last message of a connection, which must end after it."""
    while not isinstance((received := await client.receive()).message, Error):
        pass
    error = received.message
    assert isinstance(error, Error)
    assert (received.request, error.code) == (0, code)
    await client.expect_end()
    return error


# ---------------------------------------------------------------------------------------------------- a client's fault
PING = to_frame(Ping(), 5)


@pytest.mark.parametrize("more", [PING, b"\xff" * 20], ids=["a request", "garbage"])
async def test_frames_after_a_rejected_hello_affect_no_other_connection(more: bytes) -> None:
    """All of it comes in one piece. So a session that is ending already meets the next fault."""
    async with open_sessions() as at:
        other, connect = await at.client(), at.connect()
        await connect.stream.send_all(to_frame(Hello(client="x", token="nonsense"), 0) + more)
        await ends_with(connect, "bad_token")
        assert await other.is_served()


GARBAGE = {
    "ones": (b"\xff" * 64, "frame_too_large"),
    "zeros": (bytes(64), "protocol"),
    "HTTP": (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", "frame_too_large"),
    "a reply": (to_frame(Pong(), 5), "protocol"),
    "a flipped bit": (PING[:-1] + b"\x81", "protocol"),
    "a frame that is too large": (b"\xff\xff\xff\x7f", "frame_too_large"),
    "a frame too short for its head": (b"\x0b\0\0\0", "protocol"),
    "an unknown kind": (PING[:4] + b"\x3f" + PING[5:], "protocol"),
}


@pytest.mark.parametrize(
    "case", [*GARBAGE.values(), (to_frame(Hello(), 0), "protocol")], ids=[*GARBAGE, "a second hello"]
)
async def test_garbage_ends_only_its_own_connection_with_an_error(case: tuple[bytes, str]) -> None:
    garbage, code = case
    async with open_sessions() as at:
        good, bad = await at.client(), await at.client()
        await bad.stream.send_all(to_frame(Ping(), 4) + garbage + to_frame(Ping(), 6))
        await bad.expect(Pong, 4)
        await ends_with(bad, code)
        assert await good.is_served()


@pytest.mark.parametrize("case", GARBAGE.values(), ids=GARBAGE)
async def test_a_client_of_another_protocol_gets_an_error(case: tuple[bytes, str]) -> None:
    async with open_sessions() as at:
        connect = at.connect()
        await connect.stream.send_all(case[0])
        await ends_with(connect, "protocol")


async def test_what_was_asked_before_the_fault_is_answered() -> None:
    async with open_sessions() as at:
        client = await at.client()
        asked = b"".join(to_frame(Ping(), request) for request in range(1, 51))
        await client.stream.send_all(asked + b"\xff" * 16)
        for request in range(1, 51):
            await client.expect(Pong, request)
        await ends_with(client, "frame_too_large")


async def test_fuzzed_frames_affect_no_other_connection() -> None:
    service = MemoryLogService()
    fuzzer = Fuzzer(3, CLIENT_MESSAGES)
    async with open_sessions(service) as at:
        good = await at.client()
        reader = await good.subscribe()
        for index, stream in enumerate(fuzzer.streams(600), start=1):
            bad = await at.client()
            for piece in fuzzer.chunks(stream):
                await bad.stream.send_all(piece)
            await bad.stream.send_all(to_frame(Ping(), 1)[:7])  # the session waits for the rest
            if index % 50 == 0:
                await trio.testing.wait_all_tasks_blocked()
                fill(service, [batch(index // 50, producer=2)])
            await trio.aclose_forcefully(bad.stream)
        await at.wait_ended(600)
        assert len(await reader.until(service.last_seq)) >= 12
        assert await good.is_served()


# -------------------------------------------------------------------------------------------------------- slow clients
async def test_a_silent_connection_is_ended_in_time(autojump_clock: trio.testing.MockClock) -> None:
    async with open_sessions() as at:
        began = trio.current_time()
        connect = at.connect()
        with trio.fail_after(2 * HANDSHAKE_S):
            assert b"protocol" in await connect.stream.receive_some()
        assert trio.current_time() - began == pytest.approx(HANDSHAKE_S)


async def test_a_hello_that_trickles_is_ended_in_time(autojump_clock: trio.testing.MockClock) -> None:
    async with open_sessions() as at, trio.open_nursery() as nursery:
        began = trio.current_time()
        connect = at.connect()

        async def trickle() -> None:
            for byte in to_frame(Hello(client="x" * 200), 0):
                await connect.stream.send_all(bytes([byte]))
                await trio.sleep(HANDSHAKE_S / 20)

        nursery.start_soon(trickle)
        with trio.fail_after(2 * HANDSHAKE_S):
            assert b"protocol" in await connect.stream.receive_some()
        assert trio.current_time() - began == pytest.approx(HANDSHAKE_S)
        nursery.cancel_scope.cancel()


async def test_a_frame_may_take_minutes_on_a_slow_link(autojump_clock: trio.testing.MockClock) -> None:
    autojump_clock.autojump_threshold = 0.001
    async with open_sessions() as at:
        client, frame = await at.client(), to_frame(Publish(batch(1, size=250_000)), 1)
        for start in range(0, len(frame), 12_500):
            await trio.sleep(5)
            await client.stream.send_all(frame[start : start + 12_500])
        await client.expect(Acked, 1)


async def test_a_frame_that_trickles_is_ended_in_time(autojump_clock: trio.testing.MockClock) -> None:
    async with open_sessions() as at, trio.open_nursery() as nursery:
        client, other = await at.client(), await at.client()
        await trio.sleep(100)
        began = trio.current_time()

        async def trickle() -> None:
            for byte in to_frame(Publish(batch(1, size=1_000)), 1):
                await client.stream.send_all(bytes([byte]))
                await trio.sleep(FRAME_S_MAX / 20)

        nursery.start_soon(trickle)
        with trio.fail_after(2 * FRAME_S_MAX):
            assert b"protocol" in await client.stream.receive_some()
        assert trio.current_time() - began == pytest.approx(FRAME_S_MAX)
        assert await other.is_served()
        nursery.cancel_scope.cancel()


async def test_many_frames_that_are_never_quite_done_are_fine(autojump_clock: trio.testing.MockClock) -> None:
    """Each frame has its own deadline, so a client that always has one on its way is not slow."""
    async with open_sessions() as at:
        client = await at.client()
        ping = to_frame(Ping(), 1)
        for _ in range(20):
            await client.stream.send_all(ping[:5])
            await trio.sleep(FRAME_S_MAX * 0.9)
            await client.stream.send_all(ping[5:] + ping[:5])
            await trio.sleep(FRAME_S_MAX * 0.9)
            await client.stream.send_all(ping[5:])
        for _ in range(40):
            await client.expect(Pong, 1)


async def test_an_idle_connection_may_be_idle_for_ever(autojump_clock: trio.testing.MockClock) -> None:
    async with open_sessions() as at:
        client = await at.client()
        for _ in range(3):
            await trio.sleep(2 * 3_600)
            assert await client.is_served()


# --------------------------------------------------------------------------------------------------- clients that leave
async def test_a_disconnect_ends_the_clients_subscriptions() -> None:
    service = MemoryLogService()
    async with open_sessions(service) as at:
        client = await at.client()
        for request in (1, 2, 3):
            await client.subscribe(request=request)
        await client.stream.aclose()
        await at.wait_ended()
        reads = service.read_calls
        fill(service, [batch(1)])
        await trio.testing.wait_all_tasks_blocked()
        assert service.read_calls == reads


async def test_a_client_that_leaves_while_its_batches_wait_does_not_undo_them() -> None:
    service = MemoryLogService()
    service.held = True
    async with open_sessions(service) as at:
        client = await at.client()
        for number in (1, 2):
            await client.send(Publish(batch(number)), number)
        await trio.testing.wait_all_tasks_blocked()
        await trio.aclose_forcefully(client.stream)
        await at.wait_ended()
        service.release()
        assert service.last_seq == 2


@pytest.mark.parametrize("lockstep", [False, True])
async def test_a_client_that_vanishes_in_the_middle_of_a_push_ends_quietly(lockstep: bool) -> None:
    service = MemoryLogService()
    fill(service, [batch(number, size=100_000) for number in range(1, 20)])
    async with open_sessions(service) as at:
        client = await at.client(lockstep=lockstep)
        await client.send(Subscribe((">",), FIRST, PLENTY, PLENTY), 1)
        await client.stream.receive_some(1_000)
        await trio.aclose_forcefully(client.stream)
        await at.wait_ended()


# ------------------------------------------------------------------------------------------------------- the node stops
async def test_a_stopping_node_sends_shutting_down_after_its_last_replies() -> None:
    async with open_sessions() as at:
        scope = trio.CancelScope()
        client = await at.client(scope=scope)
        await client.subscribe()
        await client.publish(batch(1), 5, Acked)
        scope.cancel()
        await ends_with(client, "shutting_down")


async def test_a_stopping_node_waits_for_slow_clients_only_briefly(autojump_clock: trio.testing.MockClock) -> None:
    service = MemoryLogService()
    fill(service, [batch(number, size=100_000) for number in range(1, 20)])
    async with open_sessions(service) as at:
        scope = trio.CancelScope()
        client = await at.client(lockstep=True, scope=scope)
        await client.send(Subscribe((">",), FIRST, PLENTY, PLENTY), 1)
        await trio.testing.wait_all_tasks_blocked()  # it takes nothing from now on
        began = trio.current_time()
        scope.cancel()
        await at.wait_ended()
        assert trio.current_time() - began <= FLUSH_S_MAX + LINGER_S_MAX + 0.1


async def test_a_client_that_stays_after_a_fatal_error_is_disconnected(autojump_clock: trio.testing.MockClock) -> None:
    async with open_sessions() as at:
        client = await at.client()
        began = trio.current_time()
        await client.stream.send_all(b"\xff" * 16)
        await at.wait_ended()
        assert LINGER_S_MAX <= trio.current_time() - began <= FLUSH_S_MAX + LINGER_S_MAX + 0.1


# ------------------------------------------------------------------------------------------------------------ a defect
class Defective(MemoryLogService):
    """Its status raises an unexpected error."""

    broken = False

    def status(self) -> NodeStatus:
        if self.broken:
            raise ZeroDivisionError("a defect")
        return super().status()


async def test_a_defect_ends_its_connection_and_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    service = Defective()
    async with open_sessions(service) as at:
        unlucky, other = await at.client(), await at.client()
        service.broken = True
        with caplog.at_level(logging.ERROR):
            await unlucky.send(Status(), 5)
            error = await ends_with(unlucky, "internal")
        assert "ZeroDivisionError" in caplog.text
        assert "ZeroDivisionError" not in error.message
        assert error.outcome == "unknown"
        assert await other.is_served()


@pytest.mark.parametrize("step", ["queue_reply", "send_replies"])
async def test_a_bug_in_one_acknowledgement_affects_no_other_client(monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    """The error happens in the log's loop, which must still answer the others."""
    service = MemoryLogService()
    service.held = True
    async with open_sessions(service) as at:
        unlucky, other = await at.client(), await at.client()
        await unlucky.send(Publish(batch(1)), 5)
        await trio.testing.wait_all_tasks_blocked()
        await other.send(Publish(batch(1, producer=2)), 6)
        await trio.testing.wait_all_tasks_blocked()
        whole = getattr(SendQueue, step)

        def breaks_once(*arguments: object) -> None:
            monkeypatch.setattr(SendQueue, step, whole)
            raise ZeroDivisionError("a defect")

        monkeypatch.setattr(SendQueue, step, breaks_once)
        service.release()
        assert isinstance((await other.receive()).message, Acked)
        await ends_with(unlucky, "internal")
        assert await other.is_served()


@pytest.mark.parametrize("last_words", [b"", b"\xff" * 20], ids=["it leaves", "it breaks the protocol"])
async def test_an_ended_connection_is_freed_without_the_collector(last_words: bytes) -> None:
    async with open_sessions() as at:
        with without_collector(Session) as count:
            client = await at.client()
            await client.publish(batch(1), 1, Acked)
            await client.subscribe("b")
            assert count() == 1
            await client.stream.send_all(last_words)
            await client.stream.aclose()
            await at.wait_ended()
            await trio.testing.wait_all_tasks_blocked()
            assert count() == 0
