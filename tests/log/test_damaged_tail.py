"""An entry that is damaged on disk after it has left the cache, and before a checkpoint lets the node repair it."""

import os

import pytest
import trio
from support.encoded_runs import encode_columns
from support.log_cluster import log_cluster

from lanyinglog.errors import Busy
from lanyinglog.format.batch import encode_batch, parse_batch

pytestmark = pytest.mark.trio


async def publish(node, topic, payload):
    batch = parse_batch(encode_batch(os.urandom(16), 1, [encode_columns(topic, [payload])]))
    await node.service.proposer.submit(batch, received=trio.current_time()).wait()


async def test_a_read_is_told_to_retry_and_succeeds_after_the_checkpoint(autojump_clock):
    async with log_cluster() as cluster:
        leader = cluster.leader
        payload = os.urandom(100_000)  # too large for the wal, whose entries stay in memory
        await publish(leader, "a", payload)
        index = leader.service.reader.applied
        await publish(leader, "b", b"Raft itself reads the last entry")
        await cluster.settled()
        assert leader.store.applied() < index
        del leader.core.applier.tail._journal._cache[index]
        leader.disk.flip(index, -1)

        with pytest.raises(Busy, match="repairing"):
            await leader.service.reader.read(after=0, filters=["a"], messages_max=1, bytes_max=99)

        await cluster.until(lambda: all(node.store.applied() >= index for node in cluster.alive))
        assert [message.payload for message in await leader.messages("a")] == [payload]
