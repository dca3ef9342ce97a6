"""The JavaScript client's reads of tables include every acknowledged write, unless they say otherwise."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import trio
from client.loopback import Loopback, loopback
from support.memory_service import MemoryTables
from web.node import needs_node, start

import lanyinglog.sync
from lanyinglog.session import tables
from lanyinglog.session.handlers import reads

pytestmark = needs_node
NAMES_THE_OPTION = ["unavailable", True]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Loopback]:
    monkeypatch.setattr(reads, "LEADER_S_MAX", 0.5)
    monkeypatch.setattr(tables, "CATCH_UP_S_MAX", 0.1)
    with loopback(2) as cluster:
        put(cluster, "old")
        yield cluster


def put(cluster: Loopback, value: str) -> None:
    with lanyinglog.sync.connect(cluster.servers) as client:
        client.table("t").put("k", value)


def run(case: str, server: str, *changes: Callable[[], object], **options: Any) -> Any:
    """Runs a case, which waits for each of ``changes`` in turn."""
    with start("linearizable_reads.mjs", case, server, json.dumps(options)) as program:
        assert program.stdout is not None
        try:
            for change in changes:
                assert program.stdout.readline() == "null\n"
                change()
                print(file=program.stdin, flush=True)
            return json.loads(program.communicate(timeout=60)[0])
        finally:
            program.kill()


def test_a_default_read_leaves_a_node_that_is_cut_off(cluster, monkeypatch) -> None:
    flags, read_now = [], tables.read_now

    def noted(asked, *more):
        flags.append(asked.linearizable)
        return read_now(asked, *more)

    monkeypatch.setattr(tables, "read_now", noted)

    def cut_off_and_put() -> None:
        own_tables = MemoryTables(cluster.nodes[1])  # the nodes otherwise share theirs
        own_tables.rows["t"] = dict(cluster.log.tables.rows["t"])
        cluster.nodes[1].tables = own_tables
        cluster.do(cluster.cut_off, 1)
        put(cluster, "new")

    before, causal, default = run("before and after", cluster.servers[1], cut_off_and_put)
    assert (before, causal, default) == (["old"] * 2, ["old"] * 4, ["new"] * 4)
    assert any(flags)


def test_a_get_does_not_share_a_request_that_was_sent_before_it(cluster, monkeypatch) -> None:
    is_read, may_reply, rows_after_asking = threading.Event(), trio.Event(), reads._rows_after_asking

    async def held(*arguments):
        reply = await rows_after_asking(*arguments)
        is_read.set()
        await may_reply.wait()
        return reply

    def put_after_the_read() -> None:
        assert is_read.wait(60)
        put(cluster, "new")

    monkeypatch.setattr(reads, "_rows_after_asking", held)
    assert run("later get", cluster.servers[0], put_after_the_read, lambda: cluster.do(may_reply.set)) == ["old", "new"]


def test_without_a_leader_default_reads_wait_and_fail_as_writes_do(cluster) -> None:
    cluster.lead(None)
    failures, update, *after_election = run("no leader", cluster.servers[1], lambda: cluster.lead(0))
    assert (failures, update, after_election) == ([NAMES_THE_OPTION] * 4, ["unavailable", False], [200, "connected"])


def test_reads_that_wait_for_a_leader_delay_no_other(cluster, monkeypatch) -> None:
    arrivals = threading.Semaphore(0)

    async def never(*_):
        arrivals.release()
        await trio.sleep_forever()

    def wait_for_arrivals() -> None:
        assert all(arrivals.acquire(timeout=60) for _ in range(8))

    monkeypatch.setattr("lanyinglog.session.leader_seq.LeaderWait.newest_within", never)
    assert run("others go on", cluster.servers[0], wait_for_arrivals) == [["old"] * 4, "old", 0]


def test_without_a_leader_only_default_reads_fail_fast(cluster) -> None:
    cluster.lead(None)
    assert run("fail fast", cluster.servers[1], failFastAfter=3) == [[NAMES_THE_OPTION] * 4, "old"]
