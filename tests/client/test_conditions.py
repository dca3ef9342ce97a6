"""Conditional writes in the async and the blocking client, on a real cluster."""

from __future__ import annotations

import re
import textwrap
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import Mock

import anyio
import pytest
from msgspec import structs
from support.client.worker_cluster import DOCS, anyio_backend, cluster, kill_leader, name  # noqa: F401

import lanyinglog
import lanyinglog.sync
from lanyinglog import Condition
from lanyinglog.client import conditions
from lanyinglog.client.producer import joint
from lanyinglog.client.read_your_writes import SeenSeqs
from lanyinglog.errors import BadRequest, BadTopic, Conflict, UnverifiableCondition
from lanyinglog.format.conditions import decode_conditions
from lanyinglog.format.content import JSON, TEXT
from lanyinglog.format.lineage import Era

# ruff: noqa: F811 - fixtures of another module


@pytest.fixture
async def client(cluster):
    async with lanyinglog.connect(cluster.server, timeout=60) as connected:
        yield connected


def check_wallet(transfer, server):
    with lanyinglog.sync.connect(server, timeout=60) as client:
        assert transfer(client, "t3", "bob", "anna.smith", 5) == "no such account"
        client.table("balances").put("anna%2Esmith", "0")
        assert transfer(client, "t1", "bob", "anna.smith", 60) == transfer(client, "t2", "bob", "anna", 60) == "done"
        assert transfer(client, "t2", "anna", "bob", 70) == "not enough money", "although she has 90 by now"
        with pytest.raises(ValueError, match="another transfer"):
            transfer(client, "t1", "anna", "bob", 1)
        balances = {row.key: row.text for row in client.table("balances").scan()}
        assert balances == {"anna": "90", "anna%2Esmith": "60", "bob": "45"}


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_the_programs_of_the_guide_do_what_it_says(cluster, client, capsys):
    pages = (DOCS / "conditions.md").read_text()
    wallet, *others, seating, withdrawal = re.findall(r"```python\n(.*?)```", pages, re.DOTALL)
    await anyio.to_thread.run_sync(exec, wallet.replace("127.0.0.1:7420", cluster.server), program := {})
    assert f"```text\n{capsys.readouterr().out}```" in pages
    for block in (*others, seating, seating, withdrawal):
        exec(f"async def block(client):\n{textwrap.indent(block, '    ')}", names := {"lanyinglog": lanyinglog})
        await names["block"](client)
    assert (await client.table("stock").get("tea")).text == "15"
    assert (await client.table("stock").get("salt")).text == "0"
    assert [row.text async for row in client.table("balances").scan()] == ["30", "165"]
    await anyio.to_thread.run_sync(check_wallet, program["transfer"], cluster.server)
    assert (await client.table("seats").get("A7")).text == "anna"
    async with client.subscribe("$push.>", start="first", until="last") as notifications:
        assert any([b"Seat A7 is taken" in one.payload async for one in notifications])


@pytest.mark.anyio
async def test_a_conflict_names_its_condition_and_fails_no_call_beside_it(client, name):
    table, results = client.table(name), {}
    first = await table.put("tea", b"17", if_seq=0)

    async def call(number):
        try:
            if number % 2:
                results[number] = await table.put("tea", b"%d" % number, if_seq=first.seq)
            else:
                results[number] = await client.publish(name, b"%d" % number)
        except Conflict as conflict:
            results[number] = conflict

    async with anyio.create_task_group() as tasks:
        for number in range(60):
            tasks.start_soon(call, number)
    (winner,) = [number for number in range(1, 60, 2) if not isinstance(results[number], Conflict)]
    lost = results[winner + 2 if winner < 59 else 1]
    assert (lost.condition, lost.seq) == (Condition.row(name, "tea", first.seq), results[winner].seq)
    assert (await table.get("tea")).value == b"%d" % winner
    async with client.subscribe(name, start="first", until=await client.newest_seq()) as messages:
        assert sorted([int(one.payload) async for one in messages]) == list(range(0, 60, 2))
        await client.publish(name, b"next", if_last_seq=messages.last_seq)
        with pytest.raises(Conflict, match="no message after"):
            await client.publish(name, b"late", if_last_seq=messages.last_seq)
    with pytest.raises(UnverifiableCondition, match="the log ends"):
        await client.publish(name, b"early", if_last_seq=1 << 40)


@pytest.mark.anyio
async def test_transfers_keep_their_total_while_the_leader_is_killed(cluster, client, name):
    table, accounts, done = client.table(name), ["a", "b", "c"], []
    for account in accounts:
        await table.put(account, b"100")

    async def transfer(source, target):
        while True:
            rows = await table.get_many([source, target])
            try:
                async with client.batch() as batch:
                    for account, amount in ((source, -1), (target, 1)):
                        batch.require_row(name, account, seq=rows[account].seq)
                        batch.put(name, account, b"%d" % (int(rows[account].value) + amount))
                    batch.add(name, source + target)
                return
            except Conflict:
                pass

    async def desk(number):
        for _ in range(10 + 5 * number):
            await transfer(accounts[number], accounts[number - 1])
            done.append(number)
            if len(done) == 10:
                tasks.start_soon(anyio.to_thread.run_sync, kill_leader, cluster)

    async with anyio.create_task_group() as tasks:
        for number in range(3):
            tasks.start_soon(desk, number)
    assert [int(row.value) async for row in table.scan(linearizable=True)] == [105, 105, 90]


@pytest.mark.anyio
async def test_publish_once_repeats_a_conflict_only_for_the_same_conditions(client, name):
    ack = await client.table(name).put("tea", b"1")

    def once(seq):
        return client.publish_once(name, [(name, b"sold")], conditions=[Condition.row(name, "tea", seq)])

    with pytest.raises(Conflict):
        await once(0)
    await client.table(name).delete("tea", if_seq=ack.seq)
    with pytest.raises(Conflict):
        await once(0)
    stored = await once((await client.table(name).put("tea", b"2")).seq)
    assert not stored.duplicate and await once(0) == structs.replace(stored, duplicate=True)


@pytest.mark.anyio
@pytest.mark.parametrize("in_transactions", [False, True])
async def test_joined_orders_keep_their_own_verdicts(client, name, in_transactions, monkeypatch):
    conditions_of = Mock(wraps=joint.conditions_of)
    monkeypatch.setattr(joint, "conditions_of", conditions_of)
    await client.table(name).put("tea", "38")
    await client.publish_many(name, [b"order"] * 40)
    seqs, positions = {}, []

    async def order(job):
        write = jobs.transaction(job) if in_transactions else client.batch()
        try:
            async with write:
                write.require_row(name, str(job.seq), seq=0)
                write.put(name, str(job.seq), "sold")
                write.increment(name, "tea", -1, min=0)
        except Conflict as conflict:
            positions.append(conflict.position)
        else:
            seqs[str(job.seq)] = (write.stored if in_transactions else write.acks).first_seq

    async with client.work(name, name, start="first") as jobs, anyio.create_task_group() as tasks:
        held = []
        while len(held) < 40:
            held += await jobs.next_batch()
        for job in held:
            tasks.start_soon(order, job)
    rows = {row.key: row async for row in client.table(name).scan()}
    assert rows.pop("tea").text == "0"
    assert seqs == {key: row.seq for key, row in rows.items()}
    assert positions == [1, 1]
    assert conditions_of.called


@pytest.mark.anyio
async def test_a_conflict_leaves_the_job_open_for_another_transaction(client, name):
    row = await client.table(name).put("tea", b"1")
    await client.publish(name, b"order")
    async with client.work(name, name, start="first") as jobs:
        with await anext(jobs) as job:
            for seq in (0, row.seq + 1):
                with pytest.raises(Conflict):
                    async with jobs.transaction(job) as result:
                        result.require_row(name, "tea", seq=seq)
                        result.put(name, "tea", b"wrong")
                assert job.guarded and not job.ended
            async with jobs.transaction(job) as result:
                result.require_row(name, "tea", seq=row.seq)
                result.require_last_seq(name, job.seq)
                result.put(name, "tea", b"0")
        assert result.stored is not None and len(jobs._transactions._free_attempts) == 1
    assert (await client.table(name).get("tea")).value == b"0" and job.deliveries == 1


@pytest.mark.anyio
async def test_wrong_conditions_are_errors_before_anything_is_sent(client, name):
    before = await client.newest_seq()
    for seq, error in (("17", TypeError), (True, TypeError), (1.0, TypeError), (None, TypeError), (-1, BadRequest)):
        with pytest.raises(error, match="seq"):
            await client.table(name).put("tea", b"1", if_seq=seq)
        with pytest.raises(error, match="seq"):
            await client.table(name).delete("tea", if_seq=seq)
        with pytest.raises(error, match="seq"):
            await client.publish(name, b"1", if_last_seq=seq)
    with pytest.raises(TypeError, match="a list like"):
        await client.publish_batch([(name, b"1")], conditions=[(name, "tea", 1)])
    with pytest.raises(BadRequest, match="something to guard"):
        async with client.batch() as batch:
            with pytest.raises(BadTopic):
                batch.require_last_seq("a..b", 0)
            with pytest.raises(TypeError, match="key"):
                batch.require_row(name, None, seq=0)
            for number in range(256):
                batch.require_row(name, str(number), seq=0)
            with pytest.raises(BadRequest, match="at most 256"):
                batch.require_row(name, "one more", seq=0)
    assert await client.newest_seq() == before


@pytest.mark.anyio
async def test_updates_lose_no_increment_and_a_dropped_table_is_gone(client, name):
    table = client.table(name)

    async def plus_one(row):
        return str(1 + (int(row.value) if row else 0))

    async with anyio.create_task_group() as tasks:
        for _ in range(20):
            tasks.start_soon(table.update, "count", plus_one)
    assert (await table.get("count")).value == b"20"
    await table.update("count", lambda row: lanyinglog.DELETE)
    async with client.batch() as batch:
        for number in range(2_100):
            batch.put(name, f"k{number}", b"1")
    assert await table.drop() == 2_100 and name not in [one.table for one in await client.tables()]


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("before", "value", "named", "after"),
    [
        ({"unit": "kg"}, b"4", None, {"unit": "kg", "content-type": JSON}),
        ({"unit": "kg"}, "4", None, {"unit": "kg", "content-type": TEXT}),
        ({"content-type": "application/geo+json"}, [4], None, {"content-type": "application/geo+json"}),
        ({"unit": "kg"}, [4], {"source": "ecb"}, {"source": "ecb", "content-type": JSON}),
        ({"unit": "kg"}, b"4", {}, {}),
    ],
)
async def test_an_update_keeps_the_headers_unless_it_names_others(client, name, before, value, named, after):
    table = client.table(name)
    await table.put("tea", [5], headers=before)
    await table.update("tea", lambda row: value, headers=named)
    assert (await table.get("tea")).headers == after


@pytest.mark.anyio
async def test_an_update_that_returns_none_or_puts_its_own_row_writes_nothing(client, name):
    table = client.table(name)
    ack = await table.put("tea", "5")
    with pytest.raises(TypeError, match="has returned None"):
        await table.update("tea", lambda row: None)
    with pytest.raises(BadRequest, match="may not put its own row"):
        await client.transact(name, "tea", lambda row, batch: table.put("tea", "4"))
    assert (await table.get("tea")).seq == ack.seq


def test_a_blocking_table_keeps_headers_and_refuses_what_is_ambiguous(cluster, name):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        table = client.table(name)
        table.put("tea", b"5", headers={"unit": "kg"})
        table.update("tea", lambda row: b"4")
        with pytest.raises(TypeError, match="has returned None"):
            table.update("tea", lambda row: None)
        with pytest.raises(TypeError, match="not None: pass 0"):
            table.put("tea", b"3", if_seq=None)
        with pytest.raises(BadRequest, match="may not put its own row"):
            client.transact(name, "tea", lambda row, batch: table.put("tea", b"2"))
        row = table.get("tea")
        assert (row.value, row.headers) == (b"4", {"unit": "kg"})


def test_threads_update_one_row_and_may_use_the_client_meanwhile(cluster, name):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client, ThreadPoolExecutor(4) as threads:
        table = client.table(name)
        table.put("step", b"2")

        def add_step(row):
            return str(int(table.get("step").value) + (int(row.value) if row else 0))

        list(threads.map(lambda _: table.update("sum", add_step), range(12)))
        with pytest.raises(Conflict), client.batch() as batch:
            batch.require_row(name, "sum", seq=0)
            batch.delete(name, "sum")
        assert table.get("sum").value == b"24" and table.drop() == 2


@pytest.mark.anyio
async def test_buyers_take_turns_and_each_sale_is_one_commit(client, name):
    await client.table(name).put("tea", "20")
    seen = []

    async def buy(row, batch):
        seen.append(left := int(row.value))
        if len(seen) == 1:  # a rival comes in between, and must not wait for this turn
            await client.table(name).update("tea", lambda row: "18")
        if left:
            batch.put(name, "tea", str(left - 1))
            batch.add(name, "order")
        return left

    async with anyio.create_task_group() as tasks:
        for _ in range(20):
            tasks.start_soon(client.transact, name, "tea", buy)
    assert seen == [20, *range(18, -1, -1), 0] and await client.count(name) == 18
    assert await client.transact(name, "tea", buy) == 0 and not client._tables.turns


def test_threads_take_turns_also_after_one_has_failed(cluster, name):
    seen = []

    def order(row, batch):
        seen.append(count := int(row.value) if row else 0)
        batch.put(name, "count", str(count + 1))
        return count

    with lanyinglog.sync.connect(cluster.server, timeout=60) as client, ThreadPoolExecutor(6) as threads:
        with pytest.raises(ZeroDivisionError):
            client.transact(name, "count", lambda row, batch: (batch.put(name, "count", "7"), 1 / 0))
        assert sorted(threads.map(lambda _: client.transact(name, "count", order), range(12))) == seen == [*range(12)]
        with pytest.raises(Conflict, match="'absent'"):
            client.transact(
                name, "count", lambda row, batch: (order(row, batch), batch.require_row(name, "absent", seq=1))
            )
        assert seen[12:] == [12, 12]
        with pytest.raises(lanyinglog.BadRequest, match="never awaited"):
            client.transact(name, "count", lanyinglog.Client.publish)


def test_a_seq_from_before_a_restore_keeps_its_era_until_it_is_read_again():
    old, restored, seen = (Era(1, 1),), (Era(1, 1), Era(2, 11)), SeenSeqs()
    seen.note(old, 15)
    assert seen.era_of(12, old) == 1
    seen.note(restored, 20)
    assert [seen.era_of(seq, restored) for seq in (10, 12, 13, 16)] == [2, 1, 1, 2]
    seen.confirm([12])
    assert [seen.era_of(seq, restored) for seq in (12, 13)] == [2, 1]


def test_a_topics_seq_from_before_a_restore_keeps_its_era_until_it_has_met_a_conflict():
    servers = SimpleNamespace(seen=SeenSeqs(), lineage=(Era(1, 1), Era(2, 11)))
    servers.seen.note(servers.lineage[:1], 15)
    servers.seen.note(servers.lineage, 20)
    stale = [Condition.last_seq("account.42", 12)]

    def era():
        return decode_conditions(conditions.encode(stale, servers, 1))[0][0].era

    assert (era(), era()) == (1, 1)
    with pytest.raises(Conflict), conditions.explaining(stale, servers):
        raise Conflict("restored", hint="0:10")
    assert era() == 2


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_each_increment_gets_its_own_sum_across_an_election(cluster, client, name):
    table, sums, has_elected = client.table(name), [], anyio.Event()

    async def take_numbers():
        while not has_elected.is_set():
            sums.append(await table.increment("next"))

    async with anyio.create_task_group() as tasks:
        for _ in range(8):
            tasks.start_soon(take_numbers)
        sums.append(await table.increment("next"))
        await anyio.to_thread.run_sync(kill_leader, cluster)
        has_elected.set()
    assert sorted(sums) == list(range(1, len(sums) + 1))
    assert await table.increment("next", -len(sums), min=0) == 0
    with pytest.raises(Conflict):
        await table.increment("next", -1, min=0)


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_an_update_gets_its_turn_among_the_increments_of_its_own_client(client, name):
    table, sales, has_refilled = client.table(name), [], anyio.Event()

    async def sell():
        while not has_refilled.is_set():
            async with client.batch() as batch:
                batch.increment(name, "tea", -1)
            sales.append(batch.acks)

    await table.put("tea", "0")
    async with anyio.create_task_group() as tasks:
        for _ in range(4):
            tasks.start_soon(sell)
        await table.update("tea", lambda row: str(int(row.value) + 500))
        await client.transact(name, "tea", lambda row, batch: batch.put(name, "tea", str(int(row.value) + 500)))
        has_refilled.set()
    assert int((await table.get("tea")).value) == 1000 - len(sales)


@pytest.mark.parametrize("reader", ["own client", "other client", "other thread"])
def test_a_blocking_worker_finds_the_row_of_its_job_at_a_follower(cluster, name, reader):
    def handle(job):
        with job:
            return other.table(name).page(job.text).rows

    with lanyinglog.sync.connect(cluster.server, timeout=60) as shop:
        follower = next(node["client"] for node in shop.status() if node["role"] == "follower")
        with (
            lanyinglog.sync.connect(follower, timeout=60) as own,
            lanyinglog.sync.connect(follower, timeout=60) as other,
            own.work(name, name) as jobs,
            ThreadPoolExecutor(1) as threads,
        ):
            for key in "abcdefghij":
                shop.publish_batch([lanyinglog.Change.put(name, key, "new"), (name, key)])
                job = next(jobs)
                if reader == "own client":
                    assert threads.submit(own.table(name).get, key).result()
                elif reader == "other client":
                    assert other.table(name).get(key)
                else:
                    assert threads.submit(handle, job).result()
                job.ack()
