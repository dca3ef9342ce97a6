"""Nodes are compared by their state as of one entry, while the log goes on."""

from __future__ import annotations

import itertools

import pytest
import trio
from simulator.memory_store import MemoryStore
from support.encoded_runs import OutgoingMessage, encode_run
from support.log_cluster import log_cluster

from lanyinglog.diagnostics.state_checks import StateComparison
from lanyinglog.errors import Busy
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.comparison import StateChecksum
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import table_topic
from lanyinglog.log.applier import CHECKPOINT_S
from lanyinglog.log.state_checksum import REQUESTS_MAX
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.rules import RuleChange

pytestmark = pytest.mark.trio
AGREE = "agree in the last seq, tables, consumer groups, producers, retention rules, compacted messages"


@pytest.fixture(autouse=True)
def isolated_reads(monkeypatch, autojump_clock):
    """As in LMDB, a read does not see later writes."""
    monkeypatch.setattr(MemoryStore, "long_read", lambda store: store.disk.copy())


async def put(cluster, number, value=b"7"):
    run = encode_run(table_topic("balances"), [OutgoingMessage(value, key=b"%d" % (number % 5))])
    batch = parse_batch(encode_batch(b"%16d" % number, 1, [run]))
    await cluster.leader.service.proposer.submit(batch, received=trio.current_time()).wait()


def asking(node):
    async def ask(index):
        await trio.sleep(0.05)  # a slow link, so that a busy log moves on
        return StateChecksum(**await node.service.admin.state_checksum(index))

    return ask


async def compare(cluster, **others):
    findings = await StateComparison({node.name: asking(node) for node in cluster.alive} | others).run()
    return [(finding.node, finding.ok, finding.found) for finding in findings]


async def test_busy_nodes_with_different_checkpoints_agree():
    async def keep_writing():
        for number in itertools.count():
            await put(cluster, number, b"7" * (number % 3))  # an empty value deletes the row
            cluster.nodes["n2"].core.applier.checkpoint_soon()
            await trio.sleep(0.01)

    async with log_cluster() as cluster, trio.open_nursery() as nursery:
        nursery.start_soon(keep_writing)
        assert await compare(cluster) == [(None, True, f"n1, n2, n3 {AGREE}")]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("part", ["the last seq", "tables", "consumer groups", "producers", "retention rules"])
async def test_a_difference_is_found_before_and_after_it_is_written(part):
    async with log_cluster() as cluster:
        await put(cluster, 0)
        await cluster.settled()
        machine = cluster.nodes["n1"].core.applier.machine
        if part == "the last seq":
            machine.last_seq += 1
        elif part == "tables":
            machine.table_changes.rows["balances"][b"0"] += b"0"
        elif part == "producers":
            machine.producers.accept(bytes(16), 1, Stored(1, 1, 1), machine.level)
        elif part == "retention rules":
            machine.rules.change(RuleChange("chat.>", 86_400).encode(), machine.context(2, 1))
        else:
            machine.groups.change(encode_change("create", "billing", {"filters": ["a"]}, 1), machine.context(2, 1))
        expected = [("n1", False, f"its state differs from that of n2, n3 in {part}")]
        assert await compare(cluster) == expected
        await trio.sleep(CHECKPOINT_S)
        assert await compare(cluster) == expected


async def test_a_busy_node_and_one_that_lags_are_named_and_are_no_failure():
    async def busy(index):
        raise Busy("it is busy")

    async def lagging(index):
        return StateChecksum(1)

    async with log_cluster() as cluster:
        applied = cluster.leader.core.applier.machine.applied
        assert await compare(cluster, n4=busy, n5=lagging) == [
            (None, True, f"n1, n2, n3 {AGREE}"),
            ("n4", True, "not compared: it is busy"),
            ("n5", True, f"not compared: it has applied 1 of {applied} entries"),
        ]
        assert [node for node, _, _ in await compare(cluster, n2=busy, n3=lagging)] == ["n2", "n3"]


async def test_requests_are_limited_and_leave_nothing_behind():
    async with log_cluster(1) as cluster:
        admin = cluster.leader.service.admin
        async with trio.open_nursery() as nursery:
            for _ in range(REQUESTS_MAX):
                nursery.start_soon(admin.state_checksum, 1_000)
            await cluster.until(lambda: len(cluster.leader.core.applier.observers) == REQUESTS_MAX)
            with pytest.raises(Busy, match="other clients"):
                await admin.state_checksum(1_000)
        assert cluster.leader.core.applier.observers == []
