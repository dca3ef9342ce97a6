"""Every request that carries a batch has its messages checked before anything is proposed."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest
import trio
from session.harness import batch, open_sessions
from support.encoded_runs import encode_columns
from support.memory_service import MemoryLogService

from lanyinglog.format.batch import BatchView, encode_batch
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.format.message_limits import check_messages
from lanyinglog.session import connection
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.groups import DELAY_S_MAX, Transact
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Delay, Publish

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("streams")]


def compressed(number: int, *sizes: int) -> bytes:
    run = encode_columns("t", [bytes(size) for size in sizes], compression=CODEC_ZSTD)
    return encode_batch((1).to_bytes(16, "big"), number, [run])


@pytest.mark.parametrize(
    "oversized",
    [compressed(2, 2 << 20, 0, 0), encode_batch(bytes(16), 1, [encode_columns("t", [bytes(1_048_510)])])],
    ids=["compressed", "plain"],
)
@pytest.mark.parametrize(
    "request_of",
    [Publish, lambda encoded: Delay(1, encoded, delay=0), lambda encoded: Transact(1, (1,), encoded)],
    ids=["publish", "delay", "transact"],
)
async def test_an_oversized_message_is_refused(request_of: Callable[[bytes], WireMessage], oversized: bytes) -> None:
    service = MemoryLogService()
    async with open_sessions(service) as at:
        client = await at.client()
        await client.publish(batch(1), 1, Acked)  # so that the next publish takes the shortest way
        await client.send(request_of(oversized), 2)
        assert "at most 1048507" in (await client.expect_error("bad_batch", 2)).message
        assert await client.is_served()
    assert service.last_seq == 1


async def test_a_delay_of_more_than_a_year_is_refused() -> None:
    async with open_sessions() as at:
        client = await at.client()
        await client.send(Delay(1, batch(1), delay=DELAY_S_MAX * 10**9 + 1), 1)
        assert str(DELAY_S_MAX) in (await client.expect_error("bad_request", 1)).message


async def test_while_a_batch_is_expanded_others_are_served_and_its_successors_wait(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    began, go_on, expansions = trio.Event(), threading.Event(), []

    def slow(parsed: BatchView, reads_headers: bool) -> None:
        if parsed.count == 2:
            expansions.append(parsed.number)
            trio.from_thread.run_sync(began.set)  # fails in the event loop's own thread
            assert go_on.wait(60)
        check_messages(parsed, reads_headers)

    monkeypatch.setattr(connection, "check_messages", slow)
    async with open_sessions() as at:
        client, other = await at.client(), await at.client()
        await client.publish(batch(1), 1, Acked)
        await client.send(Publish(compressed(2, 1_000_000, 1_000_000)), 2)
        with trio.fail_after(5):
            await began.wait()
        await client.send(Publish(batch(3)), 3)
        assert (await other.publish(batch(1, producer=2), 1, Acked)).first_seq == 2
        go_on.set()
        assert [(await client.expect(Acked, request)).first_seq for request in (2, 3)] == [3, 5]
    assert expansions == [2]
