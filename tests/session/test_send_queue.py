"""The order in which things leave: replies before pushes, and no more of either than is bounded."""

from __future__ import annotations

import pytest
import trio
import trio.testing
from support.partial_stream import PartialStream

from lanyinglog.session.send_queue import SendQueue

pytestmark = pytest.mark.trio


async def test_replies_are_sent_in_order_and_in_one_write() -> None:
    stream = PartialStream()
    queue = SendQueue(stream, replies_bytes_max=100)
    for reply in (b"a", b"b", b"c"):
        queue.put_reply(reply)
    queue.finish()
    await queue.run()
    assert stream.writes == [b"abc"]


async def test_replies_are_sent_before_an_older_push() -> None:
    stream = PartialStream()
    queue = SendQueue(stream, replies_bytes_max=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.put_push, b"push")
        await trio.testing.wait_all_tasks_blocked()
        queue.put_reply(b"reply")
        queue.finish()
        await queue.run()
    assert stream.writes == [b"reply", b"push"]


async def test_put_push_returns_when_the_writer_has_the_push() -> None:
    queue = SendQueue(PartialStream(), replies_bytes_max=100)
    done: list[bytes] = []

    async def put(push: bytes) -> None:
        await queue.put_push(push)
        done.append(push)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(put, b"push")
        await trio.testing.wait_all_tasks_blocked()
        assert not done
        queue.finish()
        await queue.run()
    assert done == [b"push"]


async def test_a_cancelled_push_is_not_sent() -> None:
    stream = PartialStream()
    queue = SendQueue(stream, replies_bytes_max=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.put_push, b"push")
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    queue.put_reply(b"reply")
    queue.finish()
    await queue.run()
    assert stream.writes == [b"reply"]


async def test_wait_capacity_blocks_until_the_writer_has_the_replies() -> None:
    queue = SendQueue(PartialStream(), replies_bytes_max=3)
    queue.put_reply(b"ab")
    with trio.fail_after(1):
        await queue.wait_capacity()
    queue.put_reply(b"c")
    waited = False

    async def wait() -> None:
        nonlocal waited
        await queue.wait_capacity()
        waited = True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        assert not waited
        queue.finish()
        await queue.run()
    assert waited


async def test_finish_wakes_an_idle_writer() -> None:
    queue = SendQueue(PartialStream(), replies_bytes_max=3)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await trio.testing.wait_all_tasks_blocked()
        queue.finish()


@pytest.mark.parametrize("capacity", range(17))
async def test_direct_sends_and_the_writers_sends_form_one_stream(capacity: int) -> None:
    stream = PartialStream(capacity)
    queue = SendQueue(stream, replies_bytes_max=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await trio.testing.wait_all_tasks_blocked()
        for number in range(4):
            queue.put_reply(b"%d,." % number)
            await queue.put_push(b"p%d." % number)
        queue.finish()
    assert stream.received == b"0,.p0.1,.p1.2,.p2.3,.p3."


async def test_queued_replies_are_sent_together() -> None:
    stream = PartialStream(100)
    queue = SendQueue(stream, replies_bytes_max=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await trio.testing.wait_all_tasks_blocked()
        queue.queue_reply(b"a")
        queue.queue_reply(b"b")
        await trio.testing.wait_all_tasks_blocked()
        assert stream.received == b""
        assert not queue.try_push(b"push")  # it would overtake them
        queue.send_replies()
        assert stream.received == b"ab"
        queue.send_replies()  # there are none
        assert queue.try_push(b"push")
        assert stream.received == b"abpush"
        queue.finish()


async def test_replies_that_the_kernel_refuses_count_until_the_writer_has_them() -> None:
    stream = PartialStream(0)
    queue = SendQueue(stream, replies_bytes_max=2)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await trio.testing.wait_all_tasks_blocked()
        queue.queue_reply(b"ab")
        queue.send_replies()
        assert not queue.has_capacity and stream.received == b""
        with trio.fail_after(1):
            await queue.wait_capacity()
        queue.finish()
    assert stream.writes == [b"ab"]


async def test_nothing_overtakes_a_partly_sent_frame() -> None:
    stream = PartialStream(2)
    queue = SendQueue(stream, replies_bytes_max=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await trio.testing.wait_all_tasks_blocked()
        assert queue.try_push(b"push")
        stream.capacity = 100
        queue.put_reply(b"reply")
        assert not queue.try_push(b"another")
        assert stream.received == b"pu"
        queue.finish()
    assert stream.received == b"pushreply"


async def test_a_push_that_the_kernel_refuses_is_not_sent() -> None:
    queue = SendQueue(PartialStream(0), replies_bytes_max=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        await trio.testing.wait_all_tasks_blocked()
        assert not queue.try_push(b"push")
        queue.finish()
