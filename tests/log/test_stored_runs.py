"""The leader compresses push's bookkeeping in a transaction, and every read gives the runs as they were sent."""

import itertools
import json

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from support.log.compacting_log import compacting_log

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import BATCH_BYTES_MAX, encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.format.message_limits import check_messages
from lanyinglog.format.stored_runs import as_read, compressed_batch
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.log.message_sample import MessageSample
from lanyinglog.log.page import BackwardPage, BoundedPage
from lanyinglog.machine.commands import KIND_BATCH, encode_entry
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.machine.transaction import Preconditions

USERS = "$table.push.users"
INDEX = json.dumps({"ids": [f"{number * 7**20:016x}" for number in range(100)]}).encode()
TOPICS = [USERS, "$push.receipts", "$table.stock", "$table.pushers", "orders"]


def run_of(topic, *payloads, **options):
    return b"".join(encode_in_parts(topic, payloads, [b"anna"] * len(payloads), **options))


def batch_of(*runs, **options):
    return parse_batch(encode_batch(bytes(16), 1, runs, **options))


@given(st.lists(st.tuples(st.sampled_from(TOPICS), st.binary(max_size=300), st.integers(1, 5)), min_size=1, max_size=5))
def test_only_the_runs_of_push_shrink_and_each_is_read_as_it_was_sent(drawn):
    sent = [run_of(topic, *[payload] * count) for topic, payload, count in drawn]
    stored = parse_batch(compressed_batch(batch_of(*sent, owner="anna")))
    assert stored.owner == "anna"
    for run, original in zip(stored.runs, sent, strict=True):
        encoded = stored.encoded[run.start : run.stop]
        assert as_read(run.topic, memoryview(encoded)) == original
        assert encoded == original or (len(encoded) < len(original) and run.topic in TOPICS[:2])


def test_a_run_that_would_fit_no_frame_or_is_malformed_is_read_as_it_is():
    large = run_of("$push.notify", *[bytes(BATCH_BYTES_MAX // 2)] * 2, compression=CODEC_ZSTD)
    damaged = run_of("$push.notify", INDEX, compression=CODEC_ZSTD)[:-1] + b"?"
    assert [as_read("$push.notify", memoryview(run)) for run in (large, damaged)] == [large, damaged]


def test_no_client_may_send_a_compressed_change():
    with pytest.raises(BadBatch, match="must not be compressed"):
        check_messages(batch_of(run_of(USERS, INDEX, compression=CODEC_ZSTD)))


@pytest.mark.parametrize(("level", "rows"), [(17, 0), (18, 1)])
def test_a_compressed_change_is_applied_only_from_its_level(level, rows):
    machine = StateMachine()
    machine._feature_level.number = level
    machine.apply(1, encode_entry(1, [(KIND_BATCH, compressed_batch(batch_of(run_of(USERS, INDEX))))]))
    assert machine.table_changes.count == machine.last_seq == rows


async def add_job(log):
    """Creates a group with one job, and returns that job as a transaction names it."""
    coordinator = GroupCoordinator(log.service)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(coordinator.run)
        await (await coordinator.term()).find("planner", {"filters": ["job"]}, 0)
        tasks.cancel_scope.cancel()
    return "planner", log.service.reader.group_table["planner"].revision, await log.publish("job")


@pytest.mark.trio
async def test_every_read_gives_the_plain_runs_from_memory_entries_and_blocks(autojump_clock, tmp_path):
    async with compacting_log(directory=tmp_path) as log:
        await log.cluster.until(lambda: log.service.reader.level >= 18)
        sent = [run_of(USERS, INDEX), run_of("$push.receipts", INDEX[:300], INDEX[:300])]
        job = await add_job(log)
        filters, before = [USERS, "$push.receipts"], log.node.core.applier.machine.end_bytes
        await log.service.proposer.transact(Preconditions([job]), batch_of(*sent)).wait()
        assert log.node.core.applier.machine.end_bytes - before < len(INDEX)
        live = log.node.core.applier.tail.runs_by_topic(after=1)
        assert [item.run for item in itertools.chain(*live.values())] == sent

        async def check():
            reader = log.service.reader
            page = await reader.read(after=0, filters=filters, messages_max=9, bytes_max=1 << 20)
            feed = await reader.read_into(BoundedPage.of_all(after=1, last=4, bytes_max=1 << 20))
            backward = BackwardPage(end=4, left=9, bytes_max=1 << 20, filters=filters, purged=reader.purged)
            while not backward.is_done:
                await reader.step_back(backward)
            for items in (page.items, feed.items, backward.items[::-1]):
                assert [item.run for item in items] == sent
            assert page.bytes == sum(map(len, sent))
            assert [row.value for row in (await reader.tables.get("push.users", [b"anna"])).rows] == [INDEX]

        await check()
        await log.publish("scrap")
        await log.purge("scrap")
        for step in (log.restart, log.compact, log.restart):
            await step()
            await trio.sleep(10)
            await check()
        assert [run.encoded for block in log.blocks() for run in block.runs() if run.topic in filters] == sent


@pytest.mark.trio
async def test_nodes_agree_on_a_run_whether_they_sample_it_from_memory_or_from_disk(autojump_clock):
    async with compacting_log() as log:
        with log.node.store.long_read() as tables:
            sample = MessageSample(log.node.core.applier, tables)
        plain = run_of(USERS, INDEX)
        compressed = run_of(USERS, INDEX, compression=CODEC_ZSTD)
        assert sample._checksum(USERS, 1, 1, compressed) == sample._checksum(USERS, 1, 1, plain) != 0
