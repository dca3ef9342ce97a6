"""Concurrent gets of one client share requests, and each caller still has its own result, error and timeout."""

from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest
from client.loopback import PATIENT
from support import virtual_time
from support.client.get_requests import requests as requests
from support.client.table_scenarios import go

import lanyinglog.sync
from lanyinglog.client.network.link_quality import Link
from lanyinglog.errors import BadRequest, Forbidden, LanyingError, Unavailable


async def together(*calls):
    results = [None] * len(calls)

    async def run(at):
        try:
            results[at] = await calls[at]
        except LanyingError as error:
            results[at] = error

    async with anyio.create_task_group() as tasks:
        for at in range(len(calls)):
            tasks.start_soon(run, at)
    return results


async def put_all(client, keys, size=0):
    for key in keys:
        ack = await client.table("t").put(key, key.encode().ljust(size))
    return ack.seq


def test_gets_share_a_request_for_each_table_that_asks_for_the_clients_own_writes(cluster, backend, requests):
    async def main(client, table):
        seq = await put_all(client, "abc")
        other = client.table("u").get("a")
        *rows, many = await together(*map(table.get, "cxaa"), other, table.get_many(["b", "x", "c"]))
        assert [row and row.value for row in rows] == [b"c", None, b"a", b"a", None]
        assert rows[2].headers is not rows[3].headers
        assert list(many) == ["b", "c"]
        assert sorted((one.table, sorted(one.keys), one.min_seq) for one in requests) == [
            ("t", ["a", "b", "c", "x"], seq),
            ("u", ["a"], seq),
        ]

    go(backend, cluster, main)


def test_a_request_has_a_limit_of_gets_and_of_keys(cluster, backend, requests):
    async def main(client, table):
        assert await together(*(table.get(f"k{number}") for number in range(130))) == [None] * 130
        assert await together(*(table.get_many(f"{half}{n}" for n in range(501)) for half in "ab")) == [{}, {}]
        assert sorted(len(one.keys) for one in requests) == [2, 128, 501, 501]

    go(backend, cluster, main)


def test_a_forbidden_or_invalid_key_fails_only_its_own_get(cluster, backend, requests):
    async def main(client, table):
        await put_all(client, "ab")
        a, secret, empty, b = await together(*map(table.get, ["a", "secret", "", "b"]))
        assert (a.value, type(secret), type(empty), b.value) == (b"a", Forbidden, BadRequest, b"b")
        assert [len(one.keys) for one in requests] == [3, 1, 1, 1]

    go(backend, cluster, main)


def test_gets_that_do_not_fit_into_the_reply_are_sent_again_with_fewer_others(cluster, backend, requests):
    async def main(client, table):
        await put_all(client, "abcdef", size=150_000)
        assert [row.value[:1].decode() for row in await together(*map(table.get, "fedcba"))] == list("fedcba")
        assert [len(one.keys) for one in requests] == [6, 2, 2]

    go(backend, cluster, main)


def test_a_get_that_waits_for_its_seq_or_gives_up_does_not_affect_the_others(cluster, backend, requests):
    async def main(client, table):
        async def cancelled():
            with anyio.CancelScope() as scope:
                scope.cancel()
                return await table.get("b")

        await put_all(client, "ab")
        late, gone, row = await together(table.get("a", min_seq=99, timeout=0.05), cancelled(), table.get("a"))
        assert (type(late), gone, row.value) == (Unavailable, None, b"a")

    go(backend, cluster, main)


def test_a_seq_that_no_node_has_costs_the_other_gets_no_connection(three, backend):
    async def main():
        async with lanyinglog.connect(three.servers) as client:
            await put_all(client, "a")
            await (table := client.table("t")).get("a")
            conn = table._context.reader._shared
            with pytest.raises(Unavailable, match=r"as of seq 99 within 5 s: .* not yet 99"):
                await table.get("a", min_seq=99, timeout=5)
            assert (await table.get("a")).value == b"a" and table._context.reader._shared is conn

    virtual_time.run(main, backend=backend)


def test_a_get_follows_its_seq_to_the_only_node_that_has_it(three, backend):
    async def main():
        async with lanyinglog.connect(three.servers) as writer, lanyinglog.connect(three.nodes[1].address) as client:
            seq = await put_all(writer, "a")
            for node in three.nodes[:2]:
                node.stays_at, node.tables = 0, type(three.log.tables)(node)
            never = (table := client.table("t")).get("a", min_seq=99, timeout=9)
            late, row = await together(never, table.get("a", min_seq=seq, timeout=8))
            assert (type(late), row.seq) == (Unavailable, seq)

    virtual_time.run(main, backend=backend)


def test_a_get_that_times_out_leaves_its_request_to_the_others(cluster, backend, requests):
    async def main():
        async def impatient():
            with pytest.raises(Unavailable, match=r"within 0\.05 s"):
                await table.get("b", timeout=0.05)
            cluster.do(cluster.proxies[0].thaw)

        async with lanyinglog.connect(cluster.servers, timing=PATIENT) as client:
            await put_all(client, "ab")
            await (table := client.table("t")).get("a")
            cluster.do(cluster.proxies[0].freeze)
            assert (await together(impatient(), table.get("a")))[1].value == b"a"
            assert [len(one.keys) for one in requests] == [1, 2]

    anyio.run(main, backend=backend)


def test_nothing_is_merged_on_a_slow_link(cluster, backend, requests, monkeypatch):
    async def main(client, table):
        assert await together(*map(table.get, "abc")) == [None] * 3
        assert [len(one.keys) for one in requests] == [1, 1, 1]

    monkeypatch.setattr(Link, "wants_small_frames", property(lambda link: True))
    go(backend, cluster, main)


def test_threads_get_their_own_rows_and_errors(cluster, backend, requests):
    def put_and_get(number):
        with pytest.raises(Forbidden):
            table.get("secret")
        return table.put(f"k{number}", b"v").seq == table.get(f"k{number}").seq

    with lanyinglog.sync.connect(cluster.servers, backend=backend) as client, ThreadPoolExecutor(16) as threads:
        table = client.table("t")
        assert all(threads.map(put_and_get, range(64)))
