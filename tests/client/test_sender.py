"""The sender's concurrency: writing a large batch delays neither callers nor the encoding of the next batch."""

from __future__ import annotations

import anyio
import pytest
from support.client.scenarios import go
from support.client.slow_connection import SlowConnection, publishing, settled

from lanyinglog.client.network.connection import SEND_BYTES
from lanyinglog.errors import NotSent, OutcomeUnknown
from lanyinglog.format.results import Stored

LARGE = b"x" * (SEND_BYTES + 1)


@pytest.mark.parametrize("size", [1, len(LARGE)])
def test_who_waits_for_capacity_goes_on_when_a_batch_has_left_answered_or_not(backend: str, size: int) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=False)
        async with publishing(conn, buffer_bytes=size) as publisher:  # one message fills the queue
            for _ in range(8):
                await publisher.send("t", LARGE[:size])
                conn.allowed.release()
            await settled(lambda: len(conn.sent) == 8)

    go(backend, main)


def test_while_a_large_batch_is_being_sent_the_next_is_made_and_no_more(backend: str) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=False)
        async with publishing(conn) as publisher:
            for _ in range(5):
                await publisher.send("t", LARGE)
            await settled(
                lambda: publisher._sender._accumulator.messages == 3
            )  # one is on its way, one waits behind it
            for _ in range(20):
                await anyio.lowlevel.checkpoint()
            assert (len(conn.begun), publisher._sender._accumulator.messages) == (1, 3)
            conn.allowed.release()
            await settled(lambda: (len(conn.begun), publisher._sender._accumulator.messages) == (2, 2))

    go(backend, main)


@pytest.mark.parametrize("sizes", [(1, len(LARGE)), (len(LARGE), 1), (1, len(LARGE), 1, 1, len(LARGE), len(LARGE), 1)])
def test_small_and_large_batches_leave_in_order_one_at_a_time(backend: str, sizes: tuple[int, ...]) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=True)
        acks: list[Stored] = []
        async with publishing(conn, on_ack=acks.append) as publisher:
            for size in sizes:
                await publisher.send("t", LARGE[:size])
                conn.allowed.release()
            await publisher.flush()
        assert [len(publish.batch) > SEND_BYTES for publish in conn.sent] == [size > 1 for size in sizes]
        assert [ack.first_seq for ack in acks] == list(range(1, len(sizes) + 1))

    go(backend, main)


def test_what_was_made_and_did_not_begin_to_leave_is_known_not_to_be_stored(backend: str) -> None:
    async def main() -> None:
        conn = SlowConnection(answers=False)
        async with publishing(conn) as publisher:
            first, *others = [await publisher.send("t", LARGE) for _ in range(3)]
            await settled(lambda: publisher._sender._accumulator.messages == 1)
        with pytest.raises(OutcomeUnknown):  # half of it may have arrived, or all
            await first
        for pending in others:
            with pytest.raises(NotSent):
                await pending
        assert publisher.unknown == 1

    go(backend, main)
