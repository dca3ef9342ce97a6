"""The state that a snapshot replaces is freed without the garbage collector."""

from __future__ import annotations

import pytest
import trio
from raft.cluster import batch
from support.cycles import without_collector
from support.log_cluster import log_cluster

from lanyinglog.machine.groups import Groups
from lanyinglog.machine.state_machine import StateMachine


@pytest.mark.trio
@pytest.mark.parametrize("kind", [StateMachine, Groups])
async def test_a_snapshot_frees_the_state_that_it_replaces(autojump_clock, kind) -> None:
    with without_collector(kind) as count:
        async with log_cluster() as cluster:
            behind, service = cluster.followers[0], cluster.leader.service
            await service.admin.log_set(messages=1)
            before, replica = count(), behind.core.replica
            cluster.isolate(behind)
            for number in range(1, 100):
                await service.proposer.submit(batch(1, number), received=trio.current_time()).wait()
                await trio.sleep(0.1)
            await cluster.until(lambda: cluster.leader.store.bounds()[0] > 30)
            cluster.isolate(None)
            await cluster.settled()
            assert replica.installed and count() == before
