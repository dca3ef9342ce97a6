"""A remote log with `slow_link`: what its link carries, and how long it outlasts silence."""

from __future__ import annotations

import pytest
import trio
from remote.fed_cluster import fed_cluster, read_all, seqs_in
from support.encoded_runs import encode_columns

from lanyinglog.access.rights import ALL
from lanyinglog.errors import NoLeader
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.tables import Row, RowPage
from lanyinglog.net.slow_link import FEED_BYTES_MAX, PAGE_BYTES, STALE_S
from lanyinglog.session.pacing import cut_rows
from lanyinglog.session.tables import read
from lanyinglog.wire.tables import RowsGet

pytestmark = pytest.mark.trio


async def test_its_feed_carries_a_few_messages_and_a_large_run_is_read_in_small_pages(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote(is_slow=True)
        await cluster.publish("a")
        await cluster.caught_up(remote)
        assert remote.read_now(after=0, filters=["a"], messages_max=1, bytes_max=1).messages == 1
        batch = encode_batch(bytes(16), 1, [encode_columns("a", [bytes(200)] * 500)])
        await cluster.logs.leader.service.proposer.submit(parse_batch(batch), received=trio.current_time()).wait()
        await cluster.caught_up(remote)
        assert remote.statistics().ring_bytes <= FEED_BYTES_MAX
        page = await remote.read(after=100, filters=["a"], messages_max=1_000, bytes_max=1 << 20)
        assert seqs_in(page) == list(range(101, page.through + 1)) and 0 < page.bytes <= 2 * PAGE_BYTES
        assert await read_all(remote, "a") == (list(range(1, 502)), 0)


async def test_a_read_of_rows_waits_at_the_node_and_not_for_the_feed(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote(is_slow=True)
        batch = encode_batch(bytes(16), 1, [encode_columns("a", [bytes(200)] * 500)])
        await cluster.logs.leader.service.proposer.submit(parse_batch(batch), received=trio.current_time()).wait()
        assert (await read(RowsGet("t", ("k",), min_seq=500), remote, ALL)).seq == 500
        assert remote.last_seq < 500
        with pytest.raises(NoLeader):
            await read(RowsGet("t", ("k",), min_seq=501), remote, ALL)


async def test_it_keeps_its_feed_through_a_long_delay_and_is_cut_off_at_the_stated_age(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote(is_slow=True)
        cluster.frozen.add(cluster.logs.leader)
        await trio.sleep(15)
        assert not remote.cut_off and remote.problem is None
        await trio.sleep(STALE_S - 15)
        assert remote.cut_off


async def test_a_page_of_rows_is_cut_after_the_row_that_reaches_the_limit():
    rows = [Row(key, bytes(100), 1, 1, {}) for key in "abc"]
    assert cut_rows(RowPage(rows, 7), 150) == RowPage(rows[:2], 7, "b")
    assert cut_rows(RowPage(rows, 7), 300) == RowPage(rows, 7)
