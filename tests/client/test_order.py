"""However a client publishes, the log has its messages in the order in which the calls were made (P5)."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any

import anyio
import pytest
from client.loopback import PATIENT, Loopback, cutting
from support.client.mixed_publishes import Mix, payloads_of
from support.client.scenarios import connect, go, read_all
from support.virtual_time import all_idle

import lanyinglog
import lanyinglog.sync
from lanyinglog.client.producer.batching import BatchOptions, Source, prepare_many, prepare_one
from lanyinglog.client.producer.pipeline import Pipeline
from lanyinglog.errors import Busy, Forbidden, NotLeader, NotSent, Outcome, OutcomeUnknown, StorageFull
from lanyinglog.format.batch import BatchView
from lanyinglog.format.results import Stored


def test_a_publish_behind_what_a_publisher_sent_stands_behind_it(cluster: Loopback, backend: str) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            await client.publish("t", b"0")
            async with client.publisher() as publisher:
                await publisher.send("t", b"1")
                await publisher.send("t", b"2")
                await client.publish("t", b"3")
            assert payloads_of(await read_all(client)) == [b"0", b"1", b"2", b"3"]

    go(backend, main)


def test_publishes_that_are_gathered_stand_in_the_order_of_the_calls(cluster: Loopback) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            await asyncio.gather(*(client.publish("t", b"%d" % index) for index in range(5)))
            assert payloads_of(await read_all(client)) == [b"%d" % index for index in range(5)]

    go("asyncio", main)


@pytest.mark.parametrize("breaks", [False, True], ids=["in peace", "while connections break"])
def test_all_ways_to_publish_share_one_order(three: Loopback, backend: str, breaks: bool) -> None:
    async def main() -> None:
        async with connect(three) as client:
            settings: list[dict[str, Any]] = [{}, {"buffer_bytes": 300}, {"compression": "zstd"}, {"linger": 0.01}]
            publishers = [await client.publisher(**one).__aenter__() for one in settings]
            mix = Mix(client, publishers, seed=breaks)
            async with cutting(three, 1, 1_000, 80_000) if breaks else anyio.create_task_group() as tasks:
                async with anyio.create_task_group() as tasks:
                    for _ in range(300):
                        tasks.start_soon(mix.call)
                for publisher in publishers:
                    await publisher.__aexit__(None, None, None)
            assert payloads_of(await read_all(client)) == mix.sent

    go(backend, main)


def test_nobody_overtakes_a_sender_who_waits_for_capacity(cluster: Loopback, backend: str) -> None:
    async def main() -> None:
        cluster.lead(None)
        async with connect(cluster) as client, client.publisher(buffer_bytes=1) as small, client.publisher() as large:
            async with anyio.create_task_group() as tasks:
                for index, sender in enumerate((small, small, large, small, large)):
                    tasks.start_soon(sender.send, "t", b"%d" % index)
                    await all_idle()
                cluster.lead(0)
            await client.publish("t", b"5")
            assert payloads_of(await read_all(client)) == [b"%d" % index for index in range(6)]

    go(backend, main)


def test_a_sender_who_is_cancelled_while_he_waits_for_capacity_has_sent_nothing(
    cluster: Loopback, backend: str
) -> None:
    async def main() -> None:
        cluster.lead(None)
        async with connect(cluster) as client, client.publisher(buffer_bytes=1) as publisher:
            for payload in (b"cancelled", b"cancelled, too"):
                with anyio.move_on_after(0.02):
                    await publisher.send("t", payload)
            cluster.lead(0)
            await publisher.send("t", b"sent")
            await publisher.flush()
            assert payloads_of(await read_all(client)) == [b"sent"]

    go(backend, main)


# ---------------------------------------------------------------------------------------------------------- failures
@pytest.fixture
def refuses_topic_u(cluster: Loopback, monkeypatch: pytest.MonkeyPatch) -> Iterator[Loopback]:
    """A cluster that has no room for one more topic, ``u``."""
    submit = cluster.log.submit

    def refusing(batch: BatchView, *, received: float) -> Any:
        if any(run.topic == "u" for run in batch.runs):
            raise Forbidden("not that topic")
        return submit(batch, received=received)

    monkeypatch.setattr(cluster.log, "submit", refusing)
    yield cluster


def test_in_a_batch_that_is_refused_only_the_guilty_fail(refuses_topic_u: Loopback, backend: str) -> None:
    cluster = refuses_topic_u
    topics = "tutttuttuuuttttttttttttu"

    async def main() -> None:
        ends: dict[int, object] = {}

        async def publish(client: lanyinglog.Client, index: int) -> None:
            try:
                ends[index] = await client.publish(topics[index], b"%d" % index)
            except Forbidden as error:
                ends[index] = error

        cluster.lead(None)
        async with connect(cluster) as client:
            async with anyio.create_task_group() as tasks:
                for index in range(len(topics)):
                    tasks.start_soon(publish, client, index)
                    await all_idle()
                cluster.lead(0)
            assert [isinstance(ends[index], Forbidden) for index in range(len(topics))] == [t == "u" for t in topics]
            stored = [b"%d" % index for index, topic in enumerate(topics) if topic == "t"]
            assert payloads_of(await read_all(client)) == stored

    go(backend, main)


def test_a_publisher_that_fails_takes_back_its_own_and_nobody_elses(refuses_topic_u: Loopback, backend: str) -> None:
    cluster = refuses_topic_u

    async def main() -> None:
        cluster.lead(None)
        async with connect(cluster) as client, client.publisher() as other:
            publisher = await client.publisher().__aenter__()
            pendings = []
            for index in range(200):
                await other.send("t", b"other %d" % index)
                pendings.append(await publisher.send("u" if index == 100 else "t", b"%d" % index))
            cluster.lead(0)
            await other.flush()
            with pytest.raises(Forbidden):
                await publisher.flush()
            for pending in pendings[101:]:
                with pytest.raises(NotSent, match="not that topic"):
                    await pending
            seen = payloads_of(await read_all(client))
            assert [one for one in seen if one.startswith(b"other")] == [b"other %d" % index for index in range(200)]
            assert [one for one in seen if not one.startswith(b"other")] == [b"%d" % index for index in range(100)]

    go(backend, main)


# ------------------------------------------------------------------------------------------------------ atomic batches
def test_a_stream_of_atomic_batches_is_fast_and_each_is_whole(cluster: Loopback, backend: str) -> None:
    async def main() -> None:
        async with connect(cluster) as client, client.publisher(batch_messages=7) as publisher:
            trades = [[("a", b"-%d" % index), ("b", b"+%d" % index), ("b", b"%d" % index)] for index in range(50)]
            pendings = [await publisher.send_batch(trade) for trade in trades]
            acks = [await pending.wait_all() for pending in pendings]
            assert [(ack.first_seq, ack.last_seq, len(ack.batches)) for ack in acks] == [
                (seq, seq + 2, 1) for seq in range(1, 151, 3)
            ]
            assert payloads_of(await read_all(client)) == [payload for trade in trades for _, payload in trade]
            submitted = len(list(iter(lambda: cluster.submitted.acquire(blocking=False), False)))
            assert 25 <= submitted < 40, "a batch that is sent has room for two of them"

    go(backend, main)


# ------------------------------------------------------------------------------------------------------ blocking twin
@pytest.fixture
def blocking(cluster: Loopback, backend: str) -> Iterator[lanyinglog.sync.Client]:
    with lanyinglog.sync.connect(cluster.servers, timing=PATIENT, timeout=60, backend=backend) as client:
        yield client


def test_the_blocking_client_keeps_the_order_of_the_calls(blocking: lanyinglog.sync.Client) -> None:
    blocking.publish("t", b"0")
    with blocking.publisher() as publisher, blocking.publisher(compression="lz4", linger=5) as other:
        ways: list[Callable[[bytes], object]] = [
            lambda payload: publisher.send("t", payload),
            lambda payload: other.send_many("t", [payload]),
            lambda payload: blocking.publish("t", payload),
            lambda payload: other.send_batch([("u", payload)]),
            lambda payload: blocking.publish_batch([("u", payload)]),
        ]
        for index in range(1, 61):
            ways[index * 7 % 5](b"%d" % index)
    with blocking.subscribe(">", until="last") as messages:
        assert payloads_of(list(messages)) == [b"%d" % index for index in range(61)]


def test_threads_that_take_turns_keep_their_order(blocking: lanyinglog.sync.Client) -> None:
    turns = [threading.Semaphore(index == 0) for index in range(3)]
    with blocking.publisher(buffer_bytes=500) as publisher:

        def work(index: int) -> None:
            for number in range(index, 300, 3):
                assert turns[index].acquire(timeout=60)
                publisher.send("t", b"%d" % number)
                turns[(index + 1) % 3].release()

        threads = [threading.Thread(target=work, args=(index,)) for index in range(3)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    with blocking.subscribe(">", until="last") as messages:
        assert payloads_of(list(messages)) == [b"%d" % index for index in range(300)]


def _sent(pipeline: Pipeline) -> Iterator[Any]:
    while pipeline._ready_in() is not None:
        pipeline._take_batch()
        yield pipeline._next_flight()
    while flight := pipeline._next_flight():
        yield flight


@pytest.mark.parametrize(("count", "stored"), [(8, [3, 1]), (9, [3, 3, 3, 2])])
def test_a_list_that_is_given_up_does_not_lose_its_middle(count: int, stored: list[int]) -> None:
    """Whoever looked at the newest message took the whole list for stored."""
    pipeline = Pipeline(new_id=lambda: os.urandom(16))
    sender = Source(BatchOptions(batch_messages=3))
    middle = prepare_many(sender, "t", [b"x"] * count)
    for call in (prepare_one(sender, "a", b"first"), middle, prepare_one(sender, "a", b"last")):
        pipeline._queue(call)
    for flight in list(_sent(pipeline)):
        pipeline._sequencer.failed(flight, NotLeader("not any more"), Outcome.DEFINITE)
    pipeline._sequencer.connection_lost()
    assert pipeline.withdraw(middle.pending) == count + 2 - sum(stored)
    assert [flight.batch.count for flight in _sent(pipeline)] == stored


@pytest.mark.parametrize("others", [0, 1])
def test_nothing_of_a_list_is_stored_behind_a_part_that_was_refused(others: int) -> None:
    """A full disk may have room again for the next part."""
    pipeline = Pipeline(new_id=lambda: os.urandom(16))
    sender = Source(BatchOptions(batch_messages=3))
    listed = prepare_many(sender, "t", [b"x"] * 9)
    for call in (listed, *(prepare_one(sender, "a", b"other") for _ in range(others))):
        pipeline._queue(call)
    sent = list(_sent(pipeline))
    pipeline._sequencer.acked(sent[0], Stored(1, 3, 1))
    pipeline._sequencer.failed(sent[1], StorageFull("no room"), Outcome.DEFINITE)
    pipeline.deliver()
    assert [flight.batch.count for flight in _sent(pipeline)] == [1] * others
    with pytest.raises(OutcomeUnknown, match="3 of 9 messages are stored; of the others: no room"):
        listed.pending.result()


def test_acknowledgements_stand_in_the_order_of_the_messages() -> None:
    """Both batches were stored, but the answers were lost. Then the leader was too busy for the first, a larger one."""
    pipeline = Pipeline(new_id=lambda: os.urandom(16))
    listed = prepare_many(Source(BatchOptions(batch_messages=2)), "t", [b"0", b"1", b"2"])
    pipeline._queue(listed)
    assert len(list(_sent(pipeline))) == 2
    pipeline._sequencer.connection_lost()
    first, second = _sent(pipeline)
    pipeline._sequencer.failed(first, Busy("too much waits"), Outcome.DEFINITE)
    pipeline._sequencer.acked(second, Stored(3, 1, 3, duplicate=True))
    (again,) = _sent(pipeline)
    pipeline._sequencer.acked(again, Stored(1, 2, 1, duplicate=True))
    pipeline.deliver()
    assert [ack.seq for ack in listed.pending.result()] == [1, 2, 3]
