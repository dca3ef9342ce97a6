"""One feed, passed on to children over a real Unix socket."""

from __future__ import annotations

import os
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from msgspec import structs
from remote.fed_cluster import SECRET, fed_cluster, read_all, seqs_in
from support.prerequisites import needs
from support.watermarks import expire

from lanyinglog.edge import supervisor
from lanyinglog.errors import NoLeader, Trimmed, UnknownLog
from lanyinglog.log.cursor import LogCursor
from lanyinglog.log.notifier import Notifier
from lanyinglog.net.address import Address
from lanyinglog.remote import run_columns
from lanyinglog.remote.node_link import NodeLink, PeerCredentials
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.remote.relay import FeedRelay
from lanyinglog.wire.feed import FeedRuns, Follow
from lanyinglog.wire.replies import Push

# The kernel delivers to a Unix socket at once, so the clock can't jump past bytes in flight.
pytestmark = pytest.mark.trio
CREDENTIALS = PeerCredentials(SECRET)


@asynccontextmanager
async def relayed(monkeypatch):
    """A cluster, a relay of it, the relay's path, and a function that starts a child."""
    open_link = NodeLink.open

    async def open_any(address, credentials, log="main"):
        return await (open_link(address, credentials, log) if isinstance(address, Path) else cluster.dial(address))

    async def child() -> RemoteReader:
        reader = RemoteReader("main", list, CREDENTIALS, relay=path)
        cluster.logs.nursery.start_soon(reader.run)
        with trio.fail_after(20):
            await reader.wait_state()
        return reader

    monkeypatch.setattr(NodeLink, "open", open_any)
    with supervisor._socket_directory() as directory:
        async with fed_cluster() as cluster:
            path, relay = Path(directory) / "feed", FeedRelay(lambda: [Address("n1", 1)], CREDENTIALS)
            await cluster.logs.nursery.start(relay.run, path)
            yield cluster, relay, path, child


async def test_children_share_one_feed_and_read_older_messages_from_a_node(autojump_clock, monkeypatch):
    async with relayed(monkeypatch) as (cluster, _, _, child):
        await cluster.publish("a", "b")
        await cluster.logs.settled()
        children = [await child() for _ in range(3)]
        await cluster.logs.leader.service.admin.topic_purge("b", 1)
        await cluster.publish("a")
        for one in children:
            await cluster.caught_up(one)
            assert await read_all(one) == ([1, 3], 1)
        assert sum(context.peers.feeds for context in cluster.contexts.values()) == 1


async def test_children_outlast_the_node_of_their_relay_and_are_cut_off_with_it(autojump_clock, monkeypatch):
    async with relayed(monkeypatch) as (cluster, relay, _, child):
        one = await child()
        cluster.followed(relay.main).kill()
        await cluster.logs.settled()
        await cluster.publish("a")
        await cluster.caught_up(one)
        assert list(one.runs_now(after=0)) == ["a"] and one.statistics().reconnects == 0
        cluster.only()
        await trio.sleep(2)
        assert one.cut_off


async def test_a_frozen_child_holds_up_no_other(autojump_clock, monkeypatch):
    async with relayed(monkeypatch) as (cluster, _, path, child):
        one, frozen = await child(), await NodeLink.open(path, CREDENTIALS)
        await frozen.send(Follow(), 1)
        for _ in range(4):
            seq = await cluster.publish("a", size=1_000_000)
            with trio.fail_after(0.1):
                await one.wait_beyond(seq - 1)
        await frozen.aclose()


async def test_only_the_runs_that_somebody_wants_are_unpacked(autojump_clock, monkeypatch):
    made, item, seqs = [], run_columns.Item, []
    monkeypatch.setattr(run_columns, "Item", lambda *values: made.append(values[0]) or item(*values))

    def deliver(cursors, new):
        for cursor in cursors:
            seqs.append(seqs_in(new.page(cursor)))
            cursor.after = new.through

    async with relayed(monkeypatch) as (cluster, _, _, child):
        notifier = Notifier(one := await child())
        cluster.logs.nursery.start_soon(notifier.run)
        notifier.add(LogCursor(one, ["a", "b.*.x"], 0, one.lineage), pytest.fail, deliver)
        with monkeypatch.context() as patch:
            patch.setattr(run_columns.RunColumns, "_locations", None)  # neither in the parent nor in the child
            await cluster.publish("c", "a", "b.ä.y", "b.ä.x", "a")
            await cluster.caught_up(one)
        assert seqs == [[2, 4, 5]] and sorted(made) == [2, 4, 5]
        assert await read_all(one, "c", "b.>") == ([1, 3, 4], 0)


@pytest.mark.parametrize("is_relayed", [False, True], ids=["node", "relay"])
@pytest.mark.parametrize(
    ("follow", "kind"),
    [(Follow(slow=True), Push), (Follow(), FeedRuns)],
    ids=["slow", "current"],
)
async def test_a_follower_gets_frames_that_it_knows_from_any_run_on(
    autojump_clock, monkeypatch, is_relayed, follow, kind
):
    async with relayed(monkeypatch) as (cluster, _, path, child):
        one = await child()
        await cluster.publish("a", "b", "c")
        await cluster.caught_up(one)
        link = await NodeLink.open(path if is_relayed else Address("n1", 1), CREDENTIALS)
        await link.send(structs.replace(follow, eras=one.lineage, after=1), 1)
        while not (frames := [one for _, one in await link.receive() if isinstance(one, Push | FeedRuns)]):
            pass
        assert [(type(one), one.prev, one.through) for one in frames] == [(kind, 1, 3)]
        await link.aclose()


async def test_a_child_learns_that_a_log_does_not_exist(autojump_clock, monkeypatch):
    async with relayed(monkeypatch) as (_, _, path, child):
        await child()
        with pytest.raises(UnknownLog, match="quotes"):
            await NodeLink.open(path, CREDENTIALS, "quotes")


@needs("Linux")
async def test_without_a_writable_directory_the_relay_serves_only_its_own_user(autojump_clock, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", os.devnull)
    async with relayed(monkeypatch) as (cluster, _, path, child):
        await cluster.publish("a")
        await cluster.caught_up(await child())
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with pytest.raises(NoLeader):
            await NodeLink.open(path, CREDENTIALS)


async def test_children_get_the_watermarks_of_rules(autojump_clock, monkeypatch):
    async with relayed(monkeypatch) as (cluster, _, _, child):
        early = await child()
        await cluster.publish("tick", "order", "tick")
        await expire(cluster.logs.leader.service, "tick", 1)
        for reader in (early, await child()):
            await cluster.caught_up(reader)
            assert await read_all(reader, "order") == ([2], 0)
            with pytest.raises(Trimmed):
                await read_all(reader, "tick")
