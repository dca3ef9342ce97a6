"""Rows expire after their table's age: never early whatever the clocks do, soon after it, and at little cost."""

from __future__ import annotations

import os
from collections.abc import Iterable
from unittest import mock

import pytest
import trio
from support.log_cluster import LogCluster, log_cluster

from lanyinglog.errors import BadBatch, BadRequest, Busy, StoreError
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.message_limits import check_messages
from lanyinglog.format.tables import AGES_TABLE, table_topic
from lanyinglog.log.cluster_clock import ClusterClock
from lanyinglog.log.proposer import LogProposer
from lanyinglog.log.tables import admin, row_age
from lanyinglog.log.tables.admin import TableAdmin
from lanyinglog.log.tables.expiry import RowExpiry
from lanyinglog.log.tables.row_age import RowAges

HOUR, DAY = 3_600, 86_400


def puts(keys: Iterable[object], table: str) -> bytes:
    encoded = [str(key).encode() for key in keys]
    return encode_batch(os.urandom(16), 1, [encode_in_parts(table_topic(table), [b"1"] * len(encoded), encoded)])


async def put(cluster: LogCluster, keys: Iterable[object], table: str = "carts") -> None:
    await cluster.leader.service.proposer.submit(parse_batch(puts(keys, table)), received=trio.current_time()).wait()


async def set_age(cluster: LogCluster, seconds: int | None, table: str = "carts") -> None:
    service = cluster.leader.service
    await TableAdmin(service.reader.tables, service.proposer).table_set(table, seconds)


async def rows_after(cluster: LogCluster, seconds: float) -> int:
    await trio.sleep(seconds)
    sizes = await cluster.leader.service.reader.tables.sizes()
    return sizes["carts"].rows if "carts" in sizes else 0


@pytest.mark.trio
async def test_a_row_expires_after_its_last_write_also_under_a_new_leader(autojump_clock) -> None:
    async with log_cluster() as cluster:
        await put(cluster, "ab")
        await put(cluster, "a", "orders")
        await set_age(cluster, 12)
        assert await rows_after(cluster, 8) == 2
        await put(cluster, "b")
        cluster.leader.kill()
        assert await rows_after(cluster, 11.9) == 1
        assert await rows_after(cluster, 10) == 0
        deletes = [one for one in await cluster.followers[0].messages("$table.>") if not one.payload]
        assert [(one.key, one.headers) for one in deletes] == [(key, {"expired": "true"}) for key in (b"a", b"b")]


@pytest.mark.parametrize("race", [lambda c: put(c, "a"), lambda c: set_age(c, None)], ids=["put", "no age"])
@pytest.mark.trio
async def test_a_change_between_the_scan_and_the_delete_saves_the_row(autojump_clock, race, monkeypatch) -> None:
    delete, raced = RowExpiry._delete, trio.Event()

    async def delete_late(*arguments) -> None:
        await race(cluster)
        raced.set()
        await delete(*arguments)

    monkeypatch.setattr(RowExpiry, "_delete", delete_late)
    async with log_cluster(1) as cluster:
        await set_age(cluster, 5)
        await put(cluster, "a")
        await raced.wait()
        assert await rows_after(cluster, 4) == 1


@pytest.mark.parametrize("error_s", [-DAY, DAY])
@pytest.mark.parametrize("wrong", ["all", "the writer"])
@pytest.mark.trio
async def test_wrong_clocks_make_a_row_neither_early_nor_late(
    autojump_clock, wrong: str, error_s: int, monkeypatch
) -> None:
    monkeypatch.setattr(row_age, "STEADY_CLOCK_S", 0)
    async with log_cluster() as cluster:
        await set_age(cluster, 8)
        cluster.leader.wall_error_s = error_s if wrong == "the writer" else 0
        await trio.sleep(6)  # meanwhile, timestamps stand still under a clock that is behind
        await put(cluster, "a")
        cluster.wall_offset_s += error_s if wrong == "all" else 0
        cluster.leader.kill()
        assert await rows_after(cluster, 7.9) == 1
        assert await rows_after(cluster, 10) == 0


def test_a_row_from_before_the_start_is_aged_by_its_timestamp_after_an_hour_without_later_jumps() -> None:
    clock, ages = ClusterClock(0, 4), RowAges(0)
    for now, jump_s, age_s in [(0, 0, 0), (60, 0, 60), (HOUR, 0, DAY + HOUR), (DAY, 9 * DAY, 2 * DAY)]:
        clock.read(now, (102 * DAY + now + jump_s) * 10**9, ())
        ages.note(7, clock.slowest_ns(now), now)
        assert ages.age_s(7, 100 * DAY * 10**9) == age_s


@pytest.mark.parametrize("jump_s", [0, 60, 14 * HOUR, DAY])
def test_a_lasting_jump_of_up_to_a_day_before_the_start_makes_no_row_early(jump_s: int) -> None:
    clock, ages = ClusterClock(0, 4), RowAges(0)
    for now in (0, HOUR, DAY):
        age_s = 3 * DAY + now
        clock.read(now, (100 * DAY + age_s + jump_s) * 10**9, ())
        ages.note(7, clock.slowest_ns(now), now)
        assert (age_s - DAY if now else 0) <= ages.age_s(7, 100 * DAY * 10**9) <= age_s


@pytest.mark.trio
async def test_ten_thousand_rows_are_read_once_until_one_is_due_which_goes_within_a_minute(autojump_clock) -> None:
    async with log_cluster(1) as cluster:
        await put(cluster, "z")
        await trio.sleep(30)
        await put(cluster, range(10_000))
        await set_age(cluster, 70)
        await trio.sleep(10)
        with mock.patch.object(RowExpiry, "_expire_page", side_effect=AssertionError):
            assert await rows_after(cluster, 29) == 10_001
        assert await rows_after(cluster, 30) == 10_000
        assert await rows_after(cluster, 30) == 0
        assert len(cluster.leader.core.applier.machine.producers) == 4


@pytest.mark.trio
async def test_expiry_keeps_up_with_a_thousand_rows_a_second_beside_a_large_table(autojump_clock) -> None:
    async with log_cluster(1) as cluster:
        await put(cluster, range(12_000), "sessions")
        await set_age(cluster, DAY, "sessions")
        await set_age(cluster, 1)
        for second in range(8):
            await put(cluster, (f"{n}.{second}" for n in range(1_000)))
            assert await rows_after(cluster, 1) <= 6_000


@pytest.mark.trio
async def test_expiry_reports_a_problem_for_as_long_as_it_is_stuck(autojump_clock) -> None:
    async with log_cluster(1) as cluster:
        tables = cluster.leader.service.reader.tables
        await set_age(cluster, 5)
        await put(cluster, "a")
        with mock.patch.object(RowExpiry, "_delete", side_effect=StoreError("a bad page")):
            assert (await rows_after(cluster, 15), tables.expiry_problem) == (1, "table carts: a bad page")
        assert (await rows_after(cluster, 5), tables.expiry_problem) == (0, None)


@pytest.mark.trio
async def test_expiry_goes_on_after_a_batch_that_was_refused(autojump_clock) -> None:
    async with log_cluster(1) as cluster:
        await set_age(cluster, 5)
        await put(cluster, "a")
        assert await rows_after(cluster, 15) == 0
        await put(cluster, "b")
        with mock.patch.object(LogProposer, "submit", side_effect=Busy("the queue is full")) as submit:
            assert await rows_after(cluster, 15) == 1
        assert submit.called
        assert await rows_after(cluster, 5) == 0


@pytest.mark.trio
async def test_rows_expire_on_a_full_disk(autojump_clock) -> None:
    async with log_cluster(1) as cluster:
        await put(cluster, range(600))
        cluster.leader.has_space = False
        await put(cluster, "a")
        await cluster.until(lambda: cluster.leader.core.storage_full)
        await set_age(cluster, 3)
        assert await rows_after(cluster, 30) == 0


@pytest.mark.trio
async def test_ages_are_listed_limited_and_refused_for_own_tables(autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr(admin, "TABLES_MAX", 1)
    async with log_cluster(1) as cluster:
        for table in ("push.users", "mqtt.retained", "lanyinglog.outbox", AGES_TABLE):
            with pytest.raises(BadRequest, match="own state"):
                await set_age(cluster, 5, table)
        await set_age(cluster, 5)
        await set_age(cluster, 6)
        with pytest.raises(BadRequest, match="at most 1 tables"):
            await set_age(cluster, 5, "sessions")
        listing = cluster.leader.service.reader.tables.listing
        assert (await listing())["rows"] == [{"table": "carts", "rows": 0, "bytes": 0, "max_age_s": 6}]
        await set_age(cluster, None)
        assert (await listing())["rows"] == []


def test_no_client_can_write_an_age_as_a_row() -> None:
    with pytest.raises(BadBatch, match="table set"):
        check_messages(parse_batch(puts(["carts"], AGES_TABLE)))
