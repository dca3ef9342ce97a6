"""What a real log's readers and conditions get once a retention rule has expired some of its messages."""

from __future__ import annotations

import pytest
from support.log.conditional_batches import message, restart_all, running, topic, write

from lanyinglog.errors import Trimmed, UnverifiableCondition
from lanyinglog.format.results import Stored
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.machine.commands import KIND_WATERMARK
from lanyinglog.machine.rules import Watermark

pytestmark = pytest.mark.trio
BOUNDS = {"messages_max": 100, "bytes_max": 1 << 20}


async def fill_shop(cluster):
    """The odd seqs up to 5 are orders, and the even ones ticks, which have a rule."""
    for name in ["shop.order", "shop.tick"] * 3:
        await write(cluster, [message(name)])
    await cluster.leader.service.admin.rule_set("shop.tick", age_s=86_400)


async def expire_ticks(cluster, seq):
    service = cluster.leader.service
    rule = service.reader.purged.rules.get("shop.tick")
    await service.proposer.commit(KIND_WATERMARK, Watermark(rule.topics, rule.revision, seq).encode())


@pytest.mark.parametrize("where", ["memory", "disk"])
async def test_a_reader_of_everything_gets_expired_seqs_announced(autojump_clock, where):
    async with running() as cluster:
        await fill_shop(cluster)
        await expire_ticks(cluster, 4)
        if where == "disk":
            await restart_all(cluster)
        reader = cluster.leader.service.reader
        page = await reader.read(after=0, filters=[">"], accepted=ANY_EXPIRY, **BOUNDS)
        assert ([item.first_seq for item in page.items], page.purged, page.through) == ([1, 3, 5, 6], 2, 6)
        assert [await reader.seq_of_last(["shop.*"], count) for count in (3, 4, 5)] == [3, 1, None]
        assert [await reader.seq_of_last(["shop.tick"], count) for count in (1, 2)] == [6, None]


async def test_messages_that_expire_while_the_disk_is_read_are_reported(autojump_clock):
    async with running() as cluster:
        await fill_shop(cluster)
        await restart_all(cluster)
        reader = cluster.leader.service.reader
        run_sliced = reader._disk.run_sliced

        async def read_after_expiry(*arguments):
            await expire_ticks(cluster, 4)
            await run_sliced(*arguments)

        reader._disk.run_now = lambda read: False
        reader._disk.run_sliced = read_after_expiry
        with pytest.raises(Trimmed):
            await reader.read(after=0, filters=["shop.tick"], **BOUNDS)


@pytest.mark.parametrize("filter", ["shop.tick", "shop.*"])
async def test_a_condition_does_not_overlook_an_expired_message(autojump_clock, filter):
    async with running() as cluster:
        await fill_shop(cluster)
        await expire_ticks(cluster, 6)
        refused = await write(cluster, [message("a")], topic(filter, 5))
        assert isinstance(refused, UnverifiableCondition) and "before seq 7" in refused.message
        assert isinstance(await write(cluster, [message("a")], topic(filter, 6)), Stored)
        assert isinstance(await write(cluster, [message("a")], topic("shop.order", 5)), Stored)
