"""Retention rules at a remote log: it hides and refuses what a node does, and one that knows no rules is not fed."""

from __future__ import annotations

import pytest
import trio
from msgspec import structs
from remote.fed_cluster import fed_cluster, read_all, seqs_in
from support.watermarks import YEAR_S, expire

from lanyinglog.diagnostics.edge_checks import edge_findings
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.errors import NoLeader, Trimmed, UnsupportedVersion
from lanyinglog.format.history import PageEnd
from lanyinglog.format.levels import RULES_SINCE
from lanyinglog.format.lineage import Era
from lanyinglog.format.retention_rules import ANY_EXPIRY, Rules, TopicRule
from lanyinglog.log.page import BackwardPage
from lanyinglog.machine.commands import KIND_WATERMARK
from lanyinglog.machine.rules import Watermark
from lanyinglog.remote.feed_encoder import _RuleSender
from lanyinglog.remote.follower import FeedFollower
from lanyinglog.remote.source import ACCESS, GROUPS, PURGES
from lanyinglog.session.edges.peers import OUTDATED_S
from lanyinglog.wire.feed import FeedRows, FeedState
from lanyinglog.wire.replies import Push

pytestmark = pytest.mark.trio


async def outcome(reader, filters, after=0, accepted=0):
    """The seqs of a page, or the hint with which it is refused."""
    try:
        page = await reader.read(after=after, filters=filters, messages_max=99, bytes_max=1 << 20, accepted=accepted)
    except Trimmed as error:
        return f"trimmed {error.hint}"
    return seqs_in(page, after)


@pytest.mark.parametrize("has_ring", [True, False], ids=["from its ring", "from a node"])
async def test_a_remote_log_reads_as_a_node_does(autojump_clock, has_ring):
    async with fed_cluster(1) as cluster:
        node = cluster.logs.leader.service
        remote = await cluster.remote() if has_ring else None
        await cluster.publish("tick", "order", "tick", "order", "tick")
        remote = remote or await cluster.remote()
        await cluster.caught_up(remote)
        await expire(node, "tick", 3)
        await cluster.caught_up(remote)
        for reader in (node.reader, remote):
            assert await outcome(reader, ["order"]) == [2, 4]
            assert await outcome(reader, ["tick"]) == "trimmed 4"
            assert await outcome(reader, ["tick"], after=3) == [5]
            assert await outcome(reader, [">"]) == "trimmed None"
            assert await outcome(reader, [">"], accepted=3) == [2, 4, 5]
            assert reader.read_now(after=0, filters=[">"], messages_max=9, bytes_max=999) is None
        assert remote.first_seq == 1
        assert len(cluster.wires) == (1 if has_ring else 2)


async def test_a_watermark_that_only_the_node_knows_skips_nothing_and_leaves_the_logs_start(
    autojump_clock, monkeypatch
):
    async with fed_cluster(1) as cluster:
        await cluster.publish("order", "tick", "tick")
        remote = await cluster.remote()
        with monkeypatch.context() as late_feed:
            late_feed.setattr(_RuleSender, "next", lambda self, source: (None, True))
            await expire(cluster.logs.leader.service, "tick", 2)
            with pytest.raises(NoLeader):
                await outcome(remote, ["tick"])
        await trio.sleep(0.001)  # or the next ping would count as answered, because it has the time of the last
        assert not remote.purged.rules.highest
        assert await outcome(remote, ["tick"]) == "trimmed 3"
        assert remote.first_seq == 1
        assert await outcome(remote, ["order"]) == [1]


async def test_a_history_that_ends_with_trimmed_leaves_the_logs_start(autojump_clock):
    async with fed_cluster(1) as cluster:
        await cluster.publish("order", "tick", "tick")
        await expire(cluster.logs.leader.service, "tick", 2)
        remote = await cluster.remote()
        for filters, seqs, ending in (
            (["tick"], [3], PageEnd.TRIMMED),
            ([">"], [3, 1], PageEnd.TRIMMED),
            (["order"], [1], PageEnd.FIRST),
        ):
            page = BackwardPage(end=3, left=9, bytes_max=999, filters=filters, purged=remote.purged)
            while not page.is_done:
                await remote.step_back(page)
            assert ([item.first_seq for item in page.items], page.ending) == (seqs, ending)
        assert remote.first_seq == 1


@pytest.mark.parametrize("messages", [True, False], ids=["an edge", "the process of another log"])
async def test_rules_and_purges_outlast_each_others_changes_and_a_change_of_nodes(autojump_clock, messages):
    async with fed_cluster() as cluster:
        leader = cluster.logs.leader.service
        first, second = cluster.logs.followers
        remote = await cluster.remote(at=first, messages=messages)
        await cluster.publish("a", "b", "c")
        await expire(leader, "a", 1)
        await leader.admin.rule_set("c", YEAR_S)
        await cluster.caught_up(remote)
        cluster.only()
        await leader.admin.topic_purge("b", 1)
        cluster.only(second)
        await cluster.caught_up(remote)
        assert [remote.purged.seq_of(topic) for topic in "abc"] == [1, 3, 0]
        await leader.admin.rule_set("c", remove=True)
        await cluster.caught_up(remote)
        assert list(remote.purged.rules) == list(leader.reader.purged.rules)
        assert remote.purged.filters == {"b": 3}


async def test_a_feed_skips_to_the_end_when_a_watermark_passes_it(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote()
        cluster.only()
        for _ in range(3):
            last_seq = await cluster.publish("tick", "order", size=200_000)
        await expire(cluster.logs.leader.service, "tick", last_seq)
        cluster.only(cluster.logs.leader)
        while not remote.purged.rules.highest:
            await remote.wait_changed()
        assert (remote.last_seq, remote.statistics().ring_bytes) == (last_seq, 0)
        assert await read_all(remote, "order") == ([2, 4, 6], 0)


async def test_the_rules_of_another_history_are_dropped():
    follower = FeedFollower("main")
    follower.tables.purged = follower.tables.purged.with_rules(Rules([TopicRule("tick", 60, 5)]))
    follower.follow(0)
    for table in (ACCESS, PURGES, GROUPS):
        follower.receive(FeedRows(table, True, []), 0)
    follower.receive(FeedState((Era(7, 1),), 1, RULES_SINCE, 1, 9, 9, 0, 0, {"wall": [0, 0, 0, [], 0]}), 0)
    assert not follower.tables.purged.rules


async def test_a_follower_of_0_11_is_refused_from_the_first_rule_on_and_doctor_names_it(autojump_clock, monkeypatch):
    follow = FeedFollower.follow
    monkeypatch.setattr(FeedFollower, "follow", lambda self, now: structs.replace(follow(self, now), level=17))
    async with fed_cluster(1) as cluster:
        node = cluster.logs.leader
        peers = cluster.contexts[node].peers
        connected = await cluster.remote()
        assert peers.outdated() == []
        await node.service.admin.rule_set("tick", YEAR_S)
        new = cluster.start_remote()
        await cluster.logs.until(lambda: connected.cut_off)
        for remote in (connected, new):
            assert isinstance(remote.problem, UnsupportedVersion)
            assert "retention rule" in remote.problem.message
            assert not remote.purged.rules
        report = NodeReport({"node": "n1", "health": {"outdated_followers": peers.outdated()}}, 0, 0, None)
        [finding] = edge_findings([], [report], 0)
        assert (finding.node, finding.ok) == ("lanyinglog-peer", False)
        assert "retention rule" in finding.found
        cluster.only()
        await trio.sleep(OUTDATED_S)
        assert peers.outdated() == []


async def test_a_follower_of_0_11_is_fed_until_a_default_rule_has_expired_a_message(autojump_clock, monkeypatch):
    follow = FeedFollower.follow
    monkeypatch.setattr(FeedFollower, "follow", lambda self, now: structs.replace(follow(self, now), level=17))
    async with fed_cluster(1) as cluster:
        node, remote = cluster.logs.leader.service, await cluster.remote()
        seq = await cluster.publish("_reply.a")
        await cluster.caught_up(remote)
        assert not remote.purged.rules
        rule = node.reader.purged.rules.get("_reply.>")
        await node.proposer.commit(KIND_WATERMARK, Watermark(rule.topics, rule.revision, seq).encode())
        await cluster.logs.until(lambda: remote.cut_off)
        assert isinstance(remote.problem, UnsupportedVersion)


async def test_a_peer_that_names_no_accepted_seq_gets_neither_a_gap_nor_a_hint(autojump_clock):
    async with fed_cluster(1) as cluster:
        await cluster.publish("tick", "tick")
        await expire(cluster.logs.leader.service, "tick", 1)
        remote = await cluster.remote()
        asked = {"after": 0, "last": 2, "filters": ["tick"], "messages_max": 9, "bytes_max": 999}
        with pytest.raises(NoLeader, match="retention rule"):
            await remote.lookups.reply(Push, "page", asked)
        assert (await remote.lookups.reply(Push, "page", asked | {"accepted": ANY_EXPIRY})).messages == 1
