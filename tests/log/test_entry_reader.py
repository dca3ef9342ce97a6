"""Any node gives its committed entries, and only a leader with a majority confirms that they are all."""

from __future__ import annotations

import pytest
import trio
from support.log_cluster import log_cluster

from lanyinglog.errors import NotLeader
from lanyinglog.machine.commands import parse_entry
from lanyinglog.store.entry_stream import unpack_entries

pytestmark = pytest.mark.trio


async def test_all_nodes_give_the_same_entries_and_the_time_of_the_last_that_has_one(autojump_clock):
    async with log_cluster() as cluster:
        await cluster.leader.service.admin.log_set(messages=10_000)
        await cluster.leader.service.admin.transfer()
        await cluster.settled()
        found = set()
        for node in cluster.alive:
            extent = await node.service.reader.entries.extent()
            await node.service.admin.wait_stored(extent.commit)
            found.add(await node.service.reader.entries.read(after=0, last=extent.commit))
        [(through, packed)] = found
        times = [parse_entry(one.command).timestamp for one in unpack_entries(packed, 1)]
        assert (through, times[-1], max(times)) == (extent.commit, 0, extent.timestamp)


async def test_a_follower_and_a_leader_that_is_cut_off_confirm_nothing(autojump_clock):
    async with log_cluster() as cluster:
        await cluster.settled()
        nodes = cluster.followers[0], cluster.leader
        await cluster.leader.service.reader.entries.confirm()
        cluster.isolate(cluster.leader)
        for node in nodes:
            with pytest.raises(NotLeader), trio.fail_after(60):
                await node.service.reader.entries.confirm()
