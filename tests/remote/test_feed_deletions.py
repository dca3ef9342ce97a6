"""Deletions at a remote log: it hides what a node hides, and one that knows no deletions is fed none."""

import pytest
import trio
from msgspec import structs
from remote.fed_cluster import fed_cluster, read_all

from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.remote.follower import FeedFollower
from lanyinglog.remote.ring import Ring

pytestmark = pytest.mark.trio


async def store(cluster, topic, *payloads):
    service = cluster.logs.leader.service
    batch = encode_batch((10**9 + service.reader.last_seq).to_bytes(16), 1, [encode_in_parts(topic, payloads)])
    await service.proposer.submit(parse_batch(batch), received=trio.current_time()).wait()


@pytest.mark.parametrize("level", [17, 18])
async def test_a_remote_log_serves_no_deleted_message(autojump_clock, monkeypatch, level):
    follow, append, fed = FeedFollower.follow, Ring.append, []
    monkeypatch.setattr(FeedFollower, "follow", lambda self, now: structs.replace(follow(self, now), level=level))
    monkeypatch.setattr(Ring, "append", lambda self, frame: fed.append(frame.columns) or append(self, frame))
    async with fed_cluster(1) as cluster:
        await store(cluster, "chat", b"1", b"2")
        remote = await cluster.remote()
        await store(cluster, "chat", b"3", b"4", b"5")
        await cluster.caught_up(remote)
        await store(cluster, "$sys.deleted.chat", b"1", b"4")
        await cluster.caught_up(remote)
        await store(cluster, "chat", b"8")
        await cluster.caught_up(remote)
        assert await read_all(remote, ">") == ([2, 3, 5, 8], 4)
        assert any(b"$sys.deleted" in frame for frame in fed) is (level == 18)
        assert list(remote.purged.deleted) == ([4] if level == 18 else []), "only the seqs of its ring"
        assert remote.statistics().reconnects == 0
