"""Compacted messages read as they did before, and the log's own limits work among them. Real logs, in virtual time."""

from __future__ import annotations

import pytest
import trio
from remote.fed_cluster import fed_cluster
from support.groups.shop import open_shop
from support.log.compacting_log import CompactingLog, compacting_log, messages_in
from support.log.conditional_batches import is_conflict, message, topic, write

from lanyinglog.errors import StorageFull
from lanyinglog.format.history import PageEnd
from lanyinglog.format.results import Stored
from lanyinglog.log import compaction_plan
from lanyinglog.log.page import BackwardPage
from lanyinglog.log.topic_index.segment import topic_of
from lanyinglog.raft.snapshots import SnapshotSource
from lanyinglog.store import layout
from lanyinglog.store.blocks import pack_blocks
from lanyinglog.store.types import Splice, Writes

pytestmark = pytest.mark.trio


async def compact_orders(log, rounds=60):
    """Leaves only orders, all of them in blocks."""
    await log.trade(rounds)
    await log.purge("chat")
    await log.purge("cards.>")
    await log.compact()
    assert log.node.store.base().last_seq == log.service.reader.last_seq
    assert log.topics_in_blocks() == {"orders.u0", "orders.u1", "orders.u2"}


async def test_every_node_keeps_seqs_and_timestamps_through_compaction_cleaning_and_restarts(autojump_clock):
    async with compacting_log(3) as log:
        await compact_orders(log)
        await log.trade(5)
        await log.purge("orders.u1")
        await log.compact()
        await log.restart()
        for node in log.cluster.alive:
            assert await messages_in(node.service.reader) == log.kept
            assert await messages_in(node.service.reader, "orders.u2") == log.expected("orders.u2")
            assert sum(len(block.runs()) for block in log.blocks(node)) == len(log.kept)


async def test_a_node_that_was_down_during_a_purge_gets_blocks_without_its_messages(autojump_clock):
    async with compacting_log(3) as log:
        await compact_orders(log)
        away = log.cluster.followers[0]
        away.kill()
        await log.trade(30)
        await log.purge("orders.u1")
        await log.compact()
        away.start()
        await log.cluster.settled()
        await log.compact()
        assert await messages_in(away.service.reader) == log.kept
        assert "orders.u1" not in {run.topic for block in log.blocks(away) for run in block.runs()}


async def test_a_node_that_returns_fetches_no_message_that_its_own_entries_have(autojump_clock, monkeypatch):
    asked, answer = [], SnapshotSource.answer_blocks

    def note_and_answer(source, sender, fetch, now, *, trimmed_at):
        asked.append(fetch.after)
        return answer(source, sender, fetch, now, trimmed_at=trimmed_at)

    monkeypatch.setattr(SnapshotSource, "answer_blocks", note_and_answer)
    async with compacting_log(3) as log:
        await log.trade(30)
        await trio.sleep(10)
        away = log.cluster.followers[0]
        away.kill()
        await compact_orders(log, rounds=10)
        away.start()
        await log.cluster.settled()
        assert min(asked) >= 3 * 28
        assert await messages_in(away.service.reader) == log.kept


async def test_a_new_era_drops_the_blocks_of_an_unfinished_snapshot(autojump_clock):
    async with compacting_log() as log:
        await compact_orders(log)
        store, last = log.node.store, log.blocks()[-1]
        foreign = last.runs()[-1]._replace(first_seq=last.end.seq + 1, last_seq=last.end.seq + 1)
        blocks = pack_blocks(last.after, foreign.end, [*last.runs(), foreign])
        pairs = [(block.key, block.value) for block in blocks]
        store.write(Writes(splice=Splice(last.after, foreign.last_seq, pairs, peer_applied=10**6)))
        store.write(Writes(begins_era=True))
        assert (store.blocks_end(), store.peer_applied()) == (store.base().last_seq, store.bounds()[1])
        assert [run.first_seq for block in log.blocks() for run in block.runs()] == [seq for seq, *_ in log.kept]


async def test_without_a_request_entries_are_compacted_once_they_are_no_longer_recent(autojump_clock, monkeypatch):
    monkeypatch.setattr(compaction_plan, "RECENT_S", 30.0)
    async with compacting_log() as log:
        await log.trade(10)
        await log.expire("chat")
        await trio.sleep(25)
        assert log.node.store.bounds()[0] == 1
        await log.cluster.until(lambda: log.node.store.base().last_seq == 30)
        assert "chat" not in log.topics_in_blocks()
        assert await log.read() == log.kept


# ---------------------------------------------------------------------------------------------------------- limits
async def test_a_byte_limit_compacts_expired_messages_first_and_then_trims_among_blocks(autojump_clock):
    async with compacting_log() as log:
        for _ in range(60):
            await log.publish("orders.u0", *["chat"] * 4, size=30_000)
        await log.expire("chat")
        await log.service.admin.log_set(bytes=3_000_000)
        await trio.sleep(30)
        assert log.node.core.applier.trimmer.bytes_kept <= 3_000_000
        assert await log.read() == log.kept

        await log.service.admin.log_set(bytes=1_200_000)
        await trio.sleep(30)
        left = await log.read()
        assert 25 <= len(left) <= 42
        assert left == log.kept[-len(left) :]
        assert log.node.store.start().seq == log.service.reader.first_seq - 1


async def orders_and_chat(log):
    for name in ["orders.u0"] * 10 + ["chat"] * 60:
        await log.publish(name, size=30_000)


@pytest.mark.parametrize("pause_s", [0.0, 0.25, 0.5, 0.75])
@pytest.mark.parametrize("is_new_leader", [False, True])
async def test_a_byte_limit_waits_until_a_rule_has_hidden_what_is_beyond_its_age(
    is_new_leader, pause_s, autojump_clock
):
    async with compacting_log() as log:
        await orders_and_chat(log)
        await trio.sleep(30)
        if is_new_leader:  # it trusts its clock only after the rule's age
            await log.restart()
        await trio.sleep(pause_s)
        await log.service.admin.rule_set("chat", 20)
        await log.service.admin.log_set(bytes=1_200_000)
        await trio.sleep(40)
        assert await log.read() == log.expected("orders.>")

        for _ in range(60):
            await log.publish("orders.u0", size=30_000)
        await trio.sleep(10)
        assert log.node.core.applier.trimmer.bytes_kept <= 1_250_000


async def test_a_full_disk_above_its_byte_limit_does_not_wait_for_the_clock(autojump_clock):
    async with compacting_log() as log:
        await orders_and_chat(log)
        await trio.sleep(100)
        await log.restart()
        await log.service.admin.rule_set("chat", 90)
        await log.service.admin.log_set(bytes=1_200_000)
        await trio.sleep(10)
        assert await log.read() == log.kept
        log.node.has_space = False
        await log.publish("orders.u0")  # the node notices a full disk when it writes
        await trio.sleep(10)
        assert await log.read() == log.expected("orders.>")


async def test_a_byte_limit_waits_for_the_group_that_holds_back_a_rule(autojump_clock):
    async with open_shop(limit=None) as shop:
        log = CompactingLog(shop.node.cluster)
        for topic in ["invoices"] * 10 + ["orders.u0"] * 60:
            await log.publish(topic, size=30_000)
        await shop.service.admin.rule_set("orders.>", 1)
        await shop.service.admin.log_set(bytes=1_200_000)
        await trio.sleep(30)
        assert await log.read() == log.kept
        await shop.admin.group_seek("billing", "new", 1)
        await trio.sleep(30)
        assert await log.read() == log.expected("invoices")


async def test_a_purge_that_ends_a_hold_is_compacted_before_the_byte_limit_applies(autojump_clock):
    async with open_shop(limit=None) as shop:
        log = CompactingLog(shop.node.cluster)
        await log.publish("chat")
        for topic in ["orders.u0"] * 30 + ["junk"] * 60:
            await log.publish(topic, size=30_000)
        await shop.service.admin.log_set(bytes=1_500_000)
        await log.expire("chat", 1)
        await trio.sleep(30)
        await log.purge("junk")
        await shop.admin.group_seek("billing", "new", 1)
        await trio.sleep(30)
        assert log.node.core.applier.trimmer.bytes_kept <= 1_500_000
        assert await log.read() == log.kept


async def test_a_follower_that_cannot_write_does_not_suspend_the_byte_limit_for_ever(autojump_clock):
    def refuse(writes):
        raise StorageFull("the disk is full")

    async with compacting_log(3) as log:
        await log.service.admin.log_set(bytes=2_000_000)
        await log.trade(5)
        follower = log.cluster.followers[0]
        follower.store.write, follower.has_space = refuse, False
        await log.trade(2)
        await log.purge("cards.u1")
        for _ in range(60):
            await log.publish("orders.u0", size=100_000)
            await trio.sleep(0.2)
        await trio.sleep(20)
        assert log.node.core.applier.trimmer.bytes_kept <= 2_600_000


async def test_a_block_that_no_node_has_goes_with_the_limit_and_frees_the_later_ones(autojump_clock):
    async with compacting_log() as log:
        await compact_orders(log)
        log.node.disk.flip(log.blocks()[1].end.seq, 100, table=layout.BLOCKS)
        await log.service.admin.log_set(age_s=5)
        for _ in range(20):
            await log.publish("orders.u0")
            await trio.sleep(1)
        assert not log.node.store.has_blocks()
        assert log.node.driver.trim_problem is None


async def test_an_age_limit_removes_the_old_messages_of_a_block_and_keeps_its_young_ones(autojump_clock):
    async with compacting_log() as log:
        await log.trade(4)
        await trio.sleep(40)
        await compact_orders(log, rounds=4)
        assert len(log.blocks()) == 1
        await log.service.admin.log_set(age_s=35)
        await trio.sleep(15)
        assert await log.read() == log.kept[4:]
        assert [run.first_seq for run in log.blocks()[0].runs()] == [13, 16, 19, 22]
        await log.restart()
        await trio.sleep(60)
        assert (await log.read(), log.blocks()) == ([], [])


async def test_a_group_gets_its_compacted_jobs_and_holds_them_against_a_limit(autojump_clock):
    async with open_shop(limit=None) as shop:
        log = CompactingLog(shop.node.cluster)
        await compact_orders(log, rounds=6)
        await shop.settle(*range(1, 7))
        await shop.service.admin.log_set(messages=1)
        await trio.sleep(20)
        assert await log.read() == log.kept[2:]
        worker = await shop.worker()
        assert await worker.take() == [7, 10, 13, 16]
        for seq in (7, 10, 13):
            await worker.end(seq)
        await trio.sleep(20)
        assert await log.read() == log.kept[5:]


# ------------------------------------------------------------------------------------------------- the topic index
async def indexed(log):
    """The names of the segments, once they have all entries and nothing that was purged."""
    index, request = log.service.index, log.node.core.applier.cleaner.cleaned.requested_at
    await log.cluster.until(lambda: index.cleaning.requested_at == request and not index.gaps())
    return [segment.head.name for segment in index.segments]


def topics_in_index(log):
    leaves = [leaf for segment in log.service.index.segments for leaf in segment.leaves()]
    return {topic_of(posting).decode() for leaf in leaves for posting in leaf}


async def test_the_index_of_compacted_entries_survives_a_restart_and_loses_purged_topics(autojump_clock):
    async with compacting_log() as log:
        await compact_orders(log)
        await trio.sleep(6)
        names = await indexed(log)
        assert topics_in_index(log) == log.topics_in_blocks()
        log.cluster.leader.kill()
        log.cluster.nodes["n1"].start()
        assert [segment.head.name for segment in log.cluster.nodes["n1"].service.index.segments] == names
        await log.cluster.settled()
        assert await log.read("orders.u1") == log.expected("orders.u1")


async def test_a_lost_index_is_rebuilt_from_blocks(autojump_clock):
    async with compacting_log() as log:
        await compact_orders(log)
        await indexed(log)
        node = log.node
        for name in list(node.store.index_files.names()):
            node.store.index_files.remove(name)
        node.kill()
        node.start()
        assert node.service.index.gaps()[0].start == 1
        await log.cluster.settled()
        await indexed(log)
        assert topics_in_index(log) == log.topics_in_blocks()
        for name in log.topics_in_blocks():
            assert await log.read(name) == log.expected(name)


# ----------------------------------------------------------------------------------------------------------- reads
async def test_a_condition_finds_the_last_message_of_its_topic_in_a_block(autojump_clock):
    async with compacting_log() as log:
        await compact_orders(log, rounds=9)
        await log.restart()
        last_seq = log.expected("orders.u1")[-1][0]
        assert is_conflict(await write(log.cluster, [message("a")], topic("orders.u1", last_seq - 1)), 0, last_seq)
        assert isinstance(await write(log.cluster, [message("a")], topic("orders.u1", last_seq)), Stored)


async def test_history_counts_and_times_reach_into_blocks(autojump_clock):
    async with compacting_log() as log:
        await compact_orders(log)
        await log.trade(3)
        await log.restart()
        reader, orders = log.service.reader, log.expected("orders.u1")
        page = BackwardPage(
            end=reader.last_seq, left=99, bytes_max=1 << 20, filters=["orders.u1"], purged=reader.purged
        )
        while not page.is_done:
            await reader.step_back(page)
        assert [item.first_seq for item in page.items] == [seq for seq, *_ in reversed(orders)]
        assert page.ending == PageEnd.FIRST
        assert await reader.seq_of_last(["orders.u1"], 15) == orders[-15][0]
        assert await reader.seq_of_last(["orders.u1"], len(orders) + 1) is None
        for before, (seq, timestamp, _, _) in zip(log.kept, log.kept[1:], strict=False):
            assert before[0] < await reader.seq_at_time(timestamp) <= seq


@pytest.mark.parametrize("is_early", [True, False], ids=["it was fed before", "it is new"])
async def test_an_edge_reads_compacted_messages_and_follows_the_log(autojump_clock, is_early):
    async with fed_cluster(1) as cluster:
        log = CompactingLog(cluster.logs)
        remote = await cluster.remote() if is_early else None
        await compact_orders(log, rounds=20)
        remote = remote or await cluster.remote()
        await log.trade(2)
        await cluster.caught_up(remote)
        assert await messages_in(remote) == log.kept
        assert await messages_in(remote, "orders.u1") == log.expected("orders.u1")
