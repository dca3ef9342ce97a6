"""The methods of a client are used at the same time, or in places where they do not belong. Its promises hold."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from contextlib import suppress
from datetime import datetime
from types import FrameType
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import anyio
import pytest
from client.loopback import Loopback
from support.client.scenarios import go
from support.ports import dead_address
from support.virtual_time import all_idle

import lanyinglog
import lanyinglog.sync
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.producer import accumulator, pipeline, sender, sequencer
from lanyinglog.wire.groups import AckKind

pytestmark = pytest.mark.anyio
FORKS = """
import asyncio, os, sys, lanyinglog, trio

async def main(server):
    async with lanyinglog.connect(server) as client, client.publisher() as publisher:
        await client.publish("t", b"1")
        await (await publisher.send("t", b"2"))
        if not os.fork():
            for call in (client.publish, publisher.send):
                try:
                    {run}
                except lanyinglog.NotSent as error:
                    print(error, flush=True)
            os._exit(0)
        os.wait()
        acks = [await client.publish("t", b"3"), await (await publisher.send("t", b"4"))]
        print([(ack.seq, ack.duplicate) for ack in acks])

{loop}.run({main})
"""


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_a_forked_process_does_not_publish_under_the_numbers_of_the_first(cluster: Loopback, loop: str) -> None:
    """A message of the first one was then taken for a duplicate, acknowledged, and not stored."""
    server = repr(cluster.servers[0])
    main = f"main({server})" if loop == "asyncio" else f"main, {server}"
    code = FORKS.format(loop=loop, main=main, run='await call("t", b"child")')
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    *refusals, last = done.stdout.splitlines()
    assert [wording[:48] for wording in refusals] == ["a client belongs to the event loop in which it w"] * 2
    assert last == "[(3, False), (4, False)]"


def test_another_loop_of_the_same_thread_is_refused(cluster: Loopback) -> None:
    client = lanyinglog.connect(cluster.servers[0])
    first, second = asyncio.new_event_loop(), asyncio.new_event_loop()
    first.run_until_complete(client.__aenter__())
    with pytest.raises(lanyinglog.NotSent, match="belongs to the event loop"):
        second.run_until_complete(client.publish("t", b"x"))
    first.run_until_complete(client.__aexit__(None, None, None))
    first.close()
    second.close()


async def test_what_is_sent_while_the_block_ends_is_not_dropped_in_silence(cluster: Loopback) -> None:
    async with lanyinglog.connect(cluster.servers[0]) as client, anyio.create_task_group() as tasks:
        sent = 0

        async def send(publisher: Any) -> None:
            nonlocal sent
            with pytest.raises(lanyinglog.LanyingError):
                while True:
                    await publisher.send("t", b"x")
                    sent += 1

        try:
            async with client.publisher(buffer_bytes=1_000) as publisher:
                tasks.start_soon(send, publisher)
                await (await publisher.send("t", b"first"))
        except lanyinglog.LanyingError:
            assert publisher.acknowledged < sent + 1
        else:
            assert publisher.acknowledged >= sent


def test_a_flush_waits_for_its_messages_although_later_ones_were_taken_back(backend: str) -> None:
    async def main() -> None:
        async with lanyinglog.connect(dead_address()) as client:
            publisher = client.publisher(buffer_bytes=1_000, timeout=99)
            await publisher.__aenter__()
            await publisher.send("t", b"a")
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(publisher.flush)
                with anyio.move_on_after(0.05):
                    await publisher.send("t", b"b" * 5_000)
                await all_idle()
                assert len(tasks._tasks if hasattr(tasks, "_tasks") else cast(Any, tasks)._nursery.child_tasks) == 1
                tasks.cancel_scope.cancel()
            await publisher.aclose()

    go(backend, main)


async def test_a_batch_is_for_one_block(cluster: Loopback) -> None:
    async with lanyinglog.connect(cluster.servers[0]) as client:
        batch = client.batch()
        async with batch:
            batch.add("t", b"1")
        with pytest.raises(lanyinglog.errors.BadRequest, match="only once"):
            async with batch:
                pass


async def test_equal_messages_are_published_once_in_whatever_order_their_headers_come(cluster: Loopback) -> None:
    async with lanyinglog.connect(cluster.servers[0]) as client:
        for headers, duplicate in ({"a": "1", "b": "2"}, False), ({"b": "2", "a": "1"}, True):
            assert (await client.publish_once("x", [("t", b"1", None, headers)])).duplicate is duplicate


def test_whoever_publishes_once_is_told_whether_that_may_be_stored(cluster: Loopback, backend: str) -> None:
    """So is whoever publishes later. The page said that both could try again."""

    async def main() -> None:
        async with lanyinglog.connect(cluster.servers[0]) as client:
            cluster.log.held = True
            with pytest.raises(lanyinglog.errors.OutcomeUnknown, match="within 1 s"):
                await client.publish_once("x", [("t", b"1")], timeout=1)
            cluster.lead(None)
            with pytest.raises(lanyinglog.errors.NotSent, match=r"within 0[.]3 s"):
                await client.publish_later("t", b"1", delay=1, timeout=0.3)

    go(backend, main)


def test_whoever_publishes_once_or_later_hears_of_a_full_disk(cluster: Loopback, backend: str) -> None:
    """They were told after the whole timeout that the message may be stored."""

    async def main() -> None:
        async with lanyinglog.connect(cluster.servers[0]) as client:
            cluster.log.refusal = lanyinglog.errors.StorageFull("no room")
            with anyio.fail_after(5), pytest.raises(lanyinglog.errors.StorageFull):
                await client.publish_once("x", [("t", b"1")])

    go(backend, main)


def test_a_message_that_every_leader_refused_is_not_said_to_be_stored_perhaps(
    cluster: Loopback, monkeypatch: pytest.MonkeyPatch, backend: str
) -> None:
    refused: list[object] = []

    def refuse(batch: object, *, received: float) -> None:
        refused.append(batch)
        cluster.leader = None  # or the time might end while another try has no answer yet
        raise lanyinglog.errors.Busy("too much at a time")

    monkeypatch.setattr(cluster.log, "submit", refuse)

    async def main() -> None:
        async with lanyinglog.connect(cluster.servers[0]) as client:
            with pytest.raises(lanyinglog.errors.NotSent):
                await client.publish_once("x", [("t", b"1")], timeout=1)

    go(backend, main)
    assert refused


@pytest.mark.parametrize("at", [5, "first", -3])
async def test_a_time_to_publish_at_is_no_seq(cluster: Loopback, at: Any) -> None:
    async with lanyinglog.connect(cluster.servers[0]) as client:
        with pytest.raises(TypeError, match="at must be a datetime"):
            await client.publish_later("t", b"x", at=cast(datetime, at))


def test_a_publish_does_not_wait_for_the_linger_of_others(cluster: Loopback, backend: str) -> None:
    async def main() -> None:
        async with lanyinglog.connect(cluster.servers[0]) as client, client.publisher(linger=30) as publisher:
            await publisher.send("t", b"slow")
            with anyio.fail_after(5):
                await client.publish("t", b"quick")

    go(backend, main)


async def test_workers_hear_of_a_failure_as_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_: object) -> None:
        raise lanyinglog.errors.Unavailable("no leader answered")

    monkeypatch.setattr(Jobs, "__anext__", fail)
    async with lanyinglog.connect(dead_address()) as client:
        with pytest.raises(lanyinglog.errors.Unavailable):
            await client.work("g", "t").run(cast(Any, fail), concurrency=3)


async def test_an_ordinary_function_may_handle_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each message was handled ten times, and then it was a dead letter."""
    job = Job(Mock(), 1, 0, "t", None, {}, b"", 1, None)
    monkeypatch.setattr(Jobs, "__anext__", AsyncMock(side_effect=[job, lanyinglog.errors.Unavailable("enough")]))
    async with lanyinglog.connect(dead_address()) as client:
        with pytest.raises(lanyinglog.errors.Unavailable):
            await client.work("g", "t").run(lambda job: None)
    cast(Mock, job._owner).end.assert_called_once_with(job, AckKind.ACK)


@pytest.mark.parametrize("way", ["publish", "send"])
def test_ctrl_c_under_trio_leaves_no_step_half_done(cluster: Loopback, way: str) -> None:
    """After that nothing more was published, or the program ran in circles for ever."""
    files = {module.__file__ for module in (accumulator, pipeline, sequencer, sender)}
    left = 0

    def press(frame: FrameType, event: str, _: object) -> None:
        nonlocal left
        if event in ("call", "c_return") and frame.f_code.co_filename in files:
            left -= 1
            if left == 0:
                signal.raise_signal(signal.SIGINT)

    async def main() -> None:
        async with lanyinglog.connect(cluster.servers[0], timeout=20) as client, client.publisher() as publisher:
            nonlocal left
            for index in range(1, 100):
                left = index
                sys.setprofile(press)
                try:
                    await (client.publish if way == "publish" else publisher.send)("t", b"x")
                except KeyboardInterrupt:
                    pass
                finally:
                    sys.setprofile(None)
                with suppress(KeyboardInterrupt):  # it comes when the program waits the next time
                    await anyio.sleep(0.001)
                await client.publish("t", b"y")

    anyio.run(main, backend="trio")


def test_a_generator_runs_in_the_callers_thread_by_whatever_name(cluster: Loopback) -> None:
    with lanyinglog.sync.connect(cluster.servers) as client:
        acks = client.publish_many("t", payloads=(b"%d" % client.publish("t", b"x").seq for _ in range(2)))
        assert [ack.seq for ack in acks] == [3, 4]
