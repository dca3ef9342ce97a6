"""The replicated rows at a remote log: keys, revocations, purges, groups and tables."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest
import trio
from remote.fed_cluster import CLUSTER, fed_cluster, read_all

from lanyinglog.access import tokens
from lanyinglog.access.authenticator import Authenticator, WhenCutOff
from lanyinglog.errors import BadRequest, BadToken, Busy, NoLeader
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.tables import ALL_KEYS, KeySet
from lanyinglog.machine import recent_changes
from lanyinglog.machine.commands import KIND_GROUP
from lanyinglog.machine.groups import encode_change
from lanyinglog.remote import feed_encoder

pytestmark = pytest.mark.trio
PRIVATE, PUBLIC = tokens.new_key()


async def with_key(cluster, remote, when_cut_off: WhenCutOff) -> tuple[Authenticator, str]:
    """An authenticator on ``remote``, and a token that it admits."""
    cluster.logs.wall_offset_s = time.time() - trio.current_time()
    await cluster.keys.key_set("web", public=PUBLIC, subscribe=[">"])
    await cluster.caught_up(remote)
    proposer = SimpleNamespace(admissions_of=lambda fingerprint: [], record_admission=lambda *values: None)
    keys = Authenticator(SimpleNamespace(reader=remote, proposer=proposer), CLUSTER, when_cut_off=when_cut_off)
    cluster.logs.nursery.start_soon(keys.run)
    return keys, tokens.sign(PRIVATE, key="web", cluster=CLUSTER, user="anna", life_s=3_600)


@pytest.mark.parametrize(
    ("messages", "frozen"), [(True, False), (False, False), (True, True)], ids=["", "no messages", "its node freezes"]
)
async def test_a_revoked_token_is_cut_off_within_a_second(autojump_clock, messages, frozen):
    async with fed_cluster() as cluster:
        remote = await cluster.remote(at=cluster.logs.followers[0], messages=messages)
        keys, token = await with_key(cluster, remote, WhenCutOff.DISCONNECT)
        ended = []
        keys.watch(keys.admit(token), ended.append)
        await trio.sleep(1)
        if frozen:
            cluster.frozen.add(cluster.followed(remote))
        await cluster.keys.key_revoke("web", "anna")
        await trio.sleep(1 if frozen else 0.5)
        assert [error.message for error in ended] == ["the token was revoked"]
        with pytest.raises(BadToken):
            keys.admit(token)


@pytest.mark.parametrize("policy", [WhenCutOff.REFUSE_TOKENS, WhenCutOff.DISCONNECT])
async def test_while_cut_off_no_token_is_admitted_and_an_edge_disconnects_its_clients(autojump_clock, policy):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote()
        keys, token = await with_key(cluster, remote, policy)
        ended = []
        keys.watch(keys.admit(token), ended.append)
        cluster.only()
        await trio.sleep(2.25)
        with pytest.raises(Busy):
            keys.admit(token)
        if policy is WhenCutOff.DISCONNECT:
            assert list(map(type, ended)) == [NoLeader]
            with pytest.raises(Busy):
                keys.greet(None, None)
        else:
            assert not ended and keys.greet(None, None).is_full


def rows_of(reader):
    groups = {name: (group.settings, group.former) for name, group in reader.group_table.items()}
    access = reader.access
    return access.keys, access.revocations, access.admissions, reader.purged.filters, groups, reader.level


@pytest.mark.parametrize("remembered", [2, 4_096], ids=["whole tables", "changes"])
async def test_the_rows_stay_those_of_the_node(autojump_clock, monkeypatch, remembered):
    monkeypatch.setattr(feed_encoder, "ROWS_AT_ONCE", 2)
    monkeypatch.setattr(recent_changes, "REMEMBERED_MAX", remembered)
    async with fed_cluster(1) as cluster:
        keys, node = cluster.keys, cluster.logs.leader.service

        async def check():
            await cluster.caught_up(remote)
            assert rows_of(remote) == rows_of(node.reader)

        async def change_group(*values):
            await node.proposer.commit(KIND_GROUP, encode_change(*values))

        for number in range(5):
            await keys.key_set(f"k{number}", public=PUBLIC)
            await keys.key_revoke("k0", f"u{number}")
        remote = await cluster.remote(messages=False)
        await check()
        node.proposer.record_admission(bytes(16), "k0", "u1", 1)
        for number in range(5):
            await node.admin.topic_purge(f"a.{number}.>", number + 1)
            await change_group("create", f"g{number}", {"filters": ["a.>"], "backoff_ms": [5]}, 1)
        await check()
        assert len(remote.access.admissions) == 1 and len(remote.group_table) == 5
        await keys.key_revoke("k0")
        await keys.key_remove("k1")
        await change_group("remove", "g1")
        await check()
        assert list(remote.access.revocations) == [("k0", "")] and "g1" not in remote.group_table
        with pytest.raises(BadRequest, match="has filters"):
            remote.group_table["g0"].check_options("g0", {"filters": ["b"]})


async def test_a_change_of_nodes_keeps_equal_rows_so_that_no_client_is_checked_again(autojump_clock):
    async with fed_cluster() as cluster:
        await cluster.keys.key_set("web", public=PUBLIC)
        remote = await cluster.remote()
        await cluster.caught_up(remote)
        before = remote.access, remote.access.changes, remote.purged, remote.lineage
        cluster.followed(remote).kill()
        await cluster.logs.until(lambda: remote.statistics().reconnects == 1)
        after = remote.access, remote.access.changes, remote.purged, remote.lineage
        assert all(one is other for one, other in zip(before, after, strict=True))


async def test_a_purge_hides_what_is_in_the_ring(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote()
        await cluster.publish("a", "b", "a")
        await cluster.logs.leader.service.admin.topic_purge("a", 1)
        await cluster.publish("a")
        await remote.wait_beyond(3)
        assert await read_all(remote) == ([2, 4], 2)
        assert len(cluster.wires) == 1


async def test_tables_are_read_from_a_node_over_one_connection(autojump_clock):
    async with fed_cluster() as cluster:
        remote, node = await cluster.remote(), cluster.logs.leader.service
        run = b"".join(encode_in_parts("$table.t", [b"1", b"2", b"3"], [b"a", b"b.1", b"c"], None))
        await node.proposer.submit(parse_batch(encode_batch(bytes(16), 1, [run])), received=0).wait()
        await remote.wait_beyond(2)
        wires, pages = len(cluster.wires), []

        async def get():
            pages.append(await remote.tables.get("t", [b"a", b"x"]))

        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(get)
        assert pages == [await node.reader.tables.get("t", [b"a", b"x"])] * 50
        for keys in (ALL_KEYS, KeySet.of([b"a\0", b"b."])):
            expected = await node.reader.tables.scan("t", keys, after=b"", limit=2)
            assert await remote.tables.scan("t", keys, after=b"", limit=2) == expected
        assert (await remote.tables.listing())["rows"][0]["rows"] == 3
        assert len(cluster.wires) == wires + 1


async def test_the_wall_time_is_that_of_the_cluster(autojump_clock):
    async with fed_cluster(1) as cluster:
        remote = await cluster.remote()
        await trio.sleep(0.05)
        assert abs(remote.wall_time().high_ns - cluster.logs.wall_ns()) < 1e6
