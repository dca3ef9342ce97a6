"""A remote log on real nodes: its messages, whichever node the feed comes from, and what happens without a feed."""

from __future__ import annotations

import random

import pytest
import trio
from remote.fed_cluster import fed_cluster, read_all, subscribe
from support.work_count import counting_lines

from lanyinglog.access.rights import ALL
from lanyinglog.errors import BadToken, Forbidden, NoLeader, Trimmed
from lanyinglog.log.cursor import LogCursor
from lanyinglog.log.notifier import Notifier
from lanyinglog.net.address import Address
from lanyinglog.remote import feed_encoder
from lanyinglog.remote.feed_sender import PAUSE_S
from lanyinglog.remote.node_link import NodeLink
from lanyinglog.session import history
from lanyinglog.wire.feed import Follow, PeerRequest
from lanyinglog.wire.history import CountRequest, HistoryRequest
from lanyinglog.wire.requests import Hello

pytestmark = pytest.mark.trio


def start_subscriber(cluster, remote, *filters: str) -> list[int]:
    seqs, notifier = [], Notifier(remote)
    cluster.logs.nursery.start_soon(notifier.run)
    cluster.logs.nursery.start_soon(subscribe, notifier, seqs, *filters)
    return seqs


async def test_a_feed_comes_from_a_follower_if_one_answers(autojump_clock):
    async with fed_cluster() as cluster:
        remotes = [await cluster.remote() for _ in range(8)]
        assert {cluster.followed(remote) for remote in remotes} <= set(cluster.logs.followers)
        assert cluster.followed(await cluster.remote(at=cluster.logs.leader)) is cluster.logs.leader


@pytest.mark.parametrize("ring_bytes_max", [2_000, 1 << 20], ids=["from a node", "from the ring"])
async def test_reads_give_what_a_node_gives(autojump_clock, ring_bytes_max):
    async with fed_cluster() as cluster:
        await cluster.publish("a.1", "b.1")
        remote, node = await cluster.remote(ring_bytes_max=ring_bytes_max), cluster.logs.leader.service
        for number in range(30):
            await cluster.publish(f"a.{number % 3}", "b.1", "$push.x")
            await trio.sleep(PAUSE_S)
        await node.admin.topic_purge("a.2", 1)
        await cluster.publish("a.2")
        await cluster.caught_up(remote)
        assert remote.statistics().ring_bytes <= ring_bytes_max
        for filters in ([">"], ["a.2"], ["a.*", "b.1"], ["$push.>"], ["nothing"]):
            for after in (0, 2, 40, node.reader.last_seq - 2):
                assert await read_all(remote, *filters, after=after) == await read_all(
                    node.reader, *filters, after=after
                )
            for count in (1, 5, 1_000):
                assert await remote.seq_of_last(filters, count) == await node.reader.seq_of_last(filters, count)
                for before in (None, "1", "3", "50"):
                    asked = HistoryRequest(tuple(filters), count, before)
                    here, there = [await history.read_page(asked, one, ALL) for one in (remote, node.reader)]
                    assert (here.push.items, here.end, here.next) == (there.push.items, there.end, there.next)
                counted = CountRequest(tuple((tuple(filters), after) for after in (0, 2, 40, remote.last_seq)), count)
                assert await history.count(counted, remote, ALL) == await history.count(counted, node.reader, ALL)
        assert await remote.seq_at_time(0) == 1
        assert await remote.topics() == await node.reader.topics()


async def test_a_page_from_a_node_ends_where_the_feed_is(autojump_clock):
    async with fed_cluster(1) as cluster:
        await cluster.publish("a", "a")
        remote = await cluster.remote(messages=False)
        await cluster.publish("a", "$push.x")
        page = await remote.read(after=0, filters=[">"], messages_max=100, bytes_max=1 << 20)
        assert (page.through, page.messages, page.purged) == (2, 2, 0)


@pytest.mark.parametrize("seed", range(4))
async def test_a_subscriber_gets_each_committed_message_once_through_any_failures(autojump_clock, seed):
    rng = random.Random(seed)
    async with fed_cluster() as cluster:
        logs, remote = cluster.logs, await cluster.remote(ring_bytes_max=rng.choice([3_000, 1 << 20]))
        seqs = start_subscriber(cluster, remote)
        await trio.sleep(0.01)
        for _ in range(8):
            node, fault = rng.choice([logs.leader, cluster.followed(remote) or logs.leader]), rng.randrange(4)
            if fault == 0:
                node.kill()
            elif fault == 1:
                logs.isolate(node)
            elif fault == 2:
                cluster.frozen.add(node)
            else:
                cluster.only(rng.choice(logs.alive))
            for _ in range(10):
                for leader in (one for one in logs.alive if one.leads):  # an isolated one never commits
                    if leader is logs.leader:
                        cluster.submit("a", "b")
                await trio.sleep(rng.choice([0.001, 0.3]))
            logs.isolate(None)
            cluster.frozen.clear()
            cluster.unreachable = set()
            if not node.is_alive:
                node.start()
            await logs.settled()
        await cluster.caught_up(remote)
        await logs.until(lambda: len(seqs) >= remote.last_seq)
        assert len(seqs) > 50
        assert seqs == [message.seq for message in await logs.leader.messages()]


async def test_an_uncommitted_message_is_not_fed(autojump_clock):
    async with fed_cluster() as cluster:
        leader = cluster.logs.leader
        remote = await cluster.remote(at=leader)
        cluster.logs.isolate(leader)
        cluster.submit("lost")
        await trio.sleep(0.51)
        assert remote.last_seq == 0
        await cluster.logs.until(lambda: cluster.logs.leader is not leader if len(_leaders(cluster)) else False)
        await cluster.publish("kept")
        await cluster.logs.until(lambda: remote.last_seq == 1)
        assert list(remote.runs_now(after=0)) == ["kept"]


def _leaders(cluster):
    return [node for node in cluster.logs.alive if node.leads]


async def test_a_node_that_is_behind_takes_nothing_back(autojump_clock):
    async with fed_cluster() as cluster:
        ahead, behind = cluster.logs.followers
        remote = await cluster.remote(at=ahead)
        cluster.logs.isolate(behind)
        await cluster.logs.leader.service.admin.topic_purge("a", 1)  # a change of rows without a message
        await cluster.logs.until(lambda: remote.purged)
        cluster.only(behind)
        await cluster.logs.until(lambda: remote.problem and "behind" in remote.problem.message, within_s=0.5)
        assert remote.purged and remote.statistics().node is None
        cluster.logs.isolate(None)
        await cluster.logs.until(lambda: cluster.followed(remote) is behind)


async def test_a_feed_fills_a_gap_from_the_disk_of_a_restarted_node(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote, node = await cluster.remote(), cluster.logs.leader
        cluster.only()
        for _ in range(40):
            await cluster.publish("a", "$push.x")
        node.kill()
        node.start()
        cluster.unreachable = set()
        await cluster.caught_up(remote)
        assert not node.core.applier.tail.holds(1)
        assert {topic: len(runs) for topic, runs in remote.runs_now(after=0).items()} == {"a": 40, "$push.x": 40}


async def test_messages_that_were_trimmed_during_an_outage_are_reported_and_not_passed_over(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote, node = await cluster.remote(), cluster.logs.leader.service
        await cluster.publish("a")
        await cluster.caught_up(remote)
        cluster.only()
        await node.admin.log_set(age_s=1)
        await cluster.publish("a", "a")
        await cluster.logs.until(lambda: node.reader.first_seq > 3)
        await node.admin.log_set(age_s=None)
        cluster.unreachable = set()
        await cluster.publish("a")
        await cluster.caught_up(remote)
        for after in (0, 1):
            with pytest.raises(Trimmed) as caught:
                await read_all(remote, after=after)
            assert caught.value.hint == "4"
        assert await read_all(remote, after=3) == ([4], 0)


async def test_a_follower_that_can_not_catch_up_skips_and_its_readers_get_the_rest_from_a_node(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(feed_encoder, "PAGE_BYTES_MAX", 1)
    monkeypatch.setattr(feed_encoder, "CATCH_UP_S_MAX", 0.1)
    async with fed_cluster(1) as cluster:
        remote, reader = await cluster.remote(), cluster.logs.leader.service.reader
        seqs, read_into = start_subscriber(cluster, remote), reader.read_into

        async def slowly(page):
            await trio.sleep(0.03)
            return await read_into(page)

        reader.read_into = slowly
        await trio.sleep(0.01)
        await cluster.publish(*["a", "b"] * 20)
        await cluster.logs.until(lambda: len(seqs) >= 40)
        assert seqs == list(range(1, 41))
        assert remote.runs_now(after=10) is None


async def test_in_another_history_old_readers_stop_and_new_ones_miss_nothing(autojump_clock):
    async with fed_cluster(1) as old, fed_cluster(2) as new:
        await old.publish(*["old"] * 9)
        await new.publish("new")
        remote = await old.remote()
        notifier, woken = Notifier(remote), []
        old_cursor = LogCursor(remote, [">"], 9, remote.lineage)
        notifier.add(old_cursor, lambda: woken.append(old_cursor))
        old.only()
        old.logs, old_logs = new.logs, old.logs
        old.contexts, old._tasks, old.unreachable = new.contexts, new._tasks, set()
        await new.logs.until(lambda: remote.last_seq == 1)
        cursor = LogCursor(remote, [">"], 1, remote.lineage)
        notifier.add(cursor, lambda: None)
        assert woken == [old_cursor] and not old_cursor.follow_eras()
        assert notifier.position_of(cursor) == 1
        assert await read_all(remote, "new") == ([1], 0)
        old.logs = old_logs


# ---------------------------------------------------------------------------------------------------------- cut off
@pytest.mark.parametrize("fault", ["closed", "frozen", "its follower is isolated", "its leader is isolated"])
async def test_without_a_usable_node_it_is_cut_off_within_two_election_timeouts_and_serves_nothing(
    autojump_clock, fault
):
    async with fed_cluster() as cluster:
        node = cluster.logs.leader if "leader" in fault else cluster.logs.followers[0]
        remote = await cluster.remote(at=node)
        await cluster.publish("a")
        await cluster.caught_up(remote)
        cluster.only(*([] if fault == "closed" else [node]))
        if fault == "frozen":
            cluster.frozen.add(node)
        elif "isolated" in fault:
            cluster.logs.isolate(node)
        await trio.sleep(1.5)
        assert not remote.cut_off
        await trio.sleep(0.51)
        assert remote.cut_off and remote.status().replica.leader is None
        assert remote.read_now(after=0, filters=[">"], messages_max=9, bytes_max=999) is None
        for read in (read_all(remote), remote.tables.get("t", [b"k"])):
            with pytest.raises(NoLeader):
                await read
        cluster.unreachable = set()
        await cluster.logs.until(lambda: not remote.cut_off, within_s=10)


@pytest.mark.parametrize("fault", ["killed", "frozen", "isolated", "its leader is killed"])
async def test_the_failure_of_one_node_cuts_nobody_off(autojump_clock, fault):
    async with fed_cluster() as cluster:
        remote = await cluster.remote()
        node = cluster.followed(remote)
        if "killed" in fault:
            (cluster.logs.leader if "leader" in fault else node).kill()
        elif fault == "frozen":
            cluster.frozen.add(node)
        else:
            cluster.logs.isolate(node)
        for _ in range(80):
            await trio.sleep(0.05)
            assert not remote.cut_off
        await cluster.publish("a")
        await cluster.logs.until(lambda: remote.last_seq == 1, within_s=0.1)


async def test_a_read_that_a_frozen_node_holds_is_repeated_at_the_next(autojump_clock):
    async with fed_cluster() as cluster:
        await cluster.publish("a")
        await cluster.logs.settled()
        remote = await cluster.remote()
        assert await read_all(remote) == ([1], 0)
        cluster.frozen.add(cluster.followed(remote))
        with trio.fail_after(1.5):
            assert await read_all(remote) == ([1], 0)


async def test_a_frozen_follower_is_dropped_and_holds_up_nobody(autojump_clock):
    async with fed_cluster(1) as cluster:
        node = cluster.logs.leader
        services, other = cluster.contexts[node].peers, await cluster.remote()
        link = await cluster.dial(Address(node.name, 1))
        await link.send(Follow(), 1)
        await cluster.logs.until(lambda: services.feeds == 2)
        began = trio.current_time()
        await cluster.publish("a", size=500_000)
        await other.wait_beyond(0)
        assert trio.current_time() - began < 0.01
        await cluster.logs.until(lambda: services.dropped, within_s=4.2)
        assert (services.feeds, services.dropped) == (1, 1)


async def test_a_follower_is_not_dropped_for_a_pause_of_its_node(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote()
        autojump_clock.jump(10)
        await trio.sleep(1)
        assert cluster.contexts[cluster.logs.leader].peers.dropped == 0 and not remote.cut_off


# ------------------------------------------------------------------------------------------------------------- cost
async def test_a_single_message_is_fed_at_once_and_many_every_five_milliseconds(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote, node = await cluster.remote(), cluster.logs.leader.service.reader
        await cluster.publish("a")
        committed_at = trio.current_time()
        await remote.wait_beyond(0)
        assert trio.current_time() == committed_at
        reads = cluster.wires[0].reads
        for _ in range(500):
            await cluster.publish("a")
            await trio.sleep(0.0001)
        elapsed_s = trio.current_time() - committed_at
        await trio.sleep(PAUSE_S + 1e-6)
        assert remote.last_seq == node.last_seq
        assert cluster.wires[0].reads - reads <= elapsed_s / PAUSE_S + 4


async def test_a_feed_without_messages_sends_nothing_for_a_publish(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote(messages=False)
        await trio.sleep(0.01)
        reads = cluster.wires[0].reads
        for _ in range(20):
            await cluster.publish("a")
        await trio.sleep(0.01)
        assert cluster.wires[0].reads == reads
        await remote.refresh()
        assert (remote.last_seq, remote.statistics().ring_bytes) == (20, 0)


async def test_neither_node_nor_ring_work_more_for_subscribers_of_other_topics(autojump_clock):
    async def work_for(subscribers: int) -> int:
        async with fed_cluster(1) as cluster:
            remote = await cluster.remote()
            notifier = Notifier(remote)
            cluster.logs.nursery.start_soon(notifier.run)
            for number in range(subscribers):
                notifier.add(LogCursor(remote, [f"user.{number}"], 0, remote.lineage), lambda: None)
            with counting_lines() as work:
                for number in range(20):
                    await cluster.publish(f"user.{number}")
                    await trio.sleep(0.01)
            assert len(cluster.wires) == 1
            return work.lines

    assert await work_for(2_000) < 1.1 * await work_for(200)


# ------------------------------------------------------------------------------------------------------------ peers
@pytest.mark.parametrize(("secret", "why"), [(b"x" * 16, "secret differs from"), (None, "needs the cluster's secret")])
async def test_a_follower_without_the_secret_gets_no_feed_and_learns_why(autojump_clock, secret, why):
    async with fed_cluster(1) as cluster:
        remote = cluster.start_remote(secret=secret)
        await cluster.logs.until(lambda: remote.problem)
        assert isinstance(remote.problem, BadToken) and why in remote.problem.message
        assert remote.cut_off and not remote.has_state


@pytest.mark.parametrize("request_", [Follow(), PeerRequest("topics")], ids=lambda one: one.NAME)
async def test_a_client_with_all_rights_is_no_peer(autojump_clock, request_):
    async with fed_cluster(1) as cluster:
        link = NodeLink(Address("n1", 1), cluster.connect(cluster.logs.leader))
        await link.send(Hello(), 0)
        await link.receive()
        await link.send(request_, 1)
        ((_, reply),) = await link.receive()
        assert isinstance(reply.exception(), Forbidden)


@pytest.mark.parametrize(
    ("asked", "code"),
    [
        (PeerRequest("everything"), "bad_request"),
        (PeerRequest("topics", {"colour": 1}), "bad_request"),
        (PeerRequest("page", {"after": 5, "last": 9, "filters": [], "messages_max": 1, "bytes_max": 1}), "bad_request"),
        (PeerRequest("topics", min_entry=1_000), "no_leader"),
        (PeerRequest("topics", min_seq=1), "no_leader"),
        (PeerRequest("topics", era=0), "no_leader"),
    ],
)
async def test_a_node_refuses_a_request_that_is_wrong_or_ahead_of_it(autojump_clock, asked, code):
    async with fed_cluster(1) as cluster:
        link = await cluster.dial(Address("n1", 1))
        await link.send(asked, 1)
        ((_, reply),) = await link.receive()
        assert reply.code == code
