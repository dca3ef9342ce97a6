"""A node with a new directory logs whom it waits for."""

from __future__ import annotations

import pytest
import trio
from raft.snapshot_cluster import SnapshotCluster
from structlog.testing import capture_logs
from trio.testing import MockClock

from lanyinglog.node.rejoin import FIRST_S, REPEAT_S, log_join_wait


@pytest.mark.trio
async def test_a_waiting_node_logs_once_a_minute_until_it_has_its_answers(autojump_clock: MockClock) -> None:
    cluster = SnapshotCluster(3)
    cluster.kill("n3")
    cluster.tick(0.3)
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log_join_wait, lambda: cluster["n1"].replica)
            await trio.sleep(FIRST_S + 1.5 * REPEAT_S)
            cluster.restart("n3")
            cluster.tick(0.3)
            await trio.sleep(3 * REPEAT_S)
            nursery.cancel_scope.cancel()
    assert [line["event"] for line in lines] == ["join_waiting"] * 2
    assert "learnt from n3" in lines[0]["why"] and "start n3" in lines[0]["advice"]
