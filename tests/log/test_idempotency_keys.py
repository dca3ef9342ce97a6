"""How a leader proposes batches with an idempotency key."""

import pytest
from msgspec import structs
from support.log.conditional_batches import batch, in_one_round, message, outcome, put, running, submit

from lanyinglog.errors import Busy, KeyReused, StorageFull
from lanyinglog.format.increments import Increment
from lanyinglog.format.levels import ALIASES_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.log.tables import limits
from lanyinglog.machine.feature_level import FeatureLevel

pytestmark = pytest.mark.trio
KEY = b"k" * 16


def keyed(one):
    return structs.replace(one, idempotency_key=KEY)


def adding(amount):
    increment = Increment("stock", "tea", amount, None)
    return batch([put("tea", value=increment.placeholder)], increment)


@pytest.mark.parametrize("together", [True, False])
async def test_no_sum_builds_on_an_increment_whose_key_is_taken(together, autojump_clock):
    async with running() as cluster:
        first = [keyed(batch([message("orders")]))]
        if not together:
            await outcome(submit(cluster.leader, first.pop()))
        *_, refused, stored = await in_one_round(cluster, *first, keyed(adding(100)), adding(1))
        assert isinstance(refused, KeyReused) and isinstance(stored, Stored)
        assert [one.payload for one in await cluster.leader.messages("$table.stock")] == [b"1"]


def aliased(one, key):
    """``one`` under its own ``key``, and under an alias that is always the same."""
    return structs.replace(one, idempotency_key=key * 16, alias=b"p" * 16 + KEY)


@pytest.mark.parametrize("together", [True, False])
async def test_no_sum_builds_on_an_increment_whose_alias_is_stored(together, autojump_clock):
    async with running() as cluster:
        first = [aliased(adding(100), b"a")]
        if not together:
            await outcome(submit(cluster.leader, first.pop()))
        *_, retry, _ = await in_one_round(cluster, *first, aliased(adding(100), b"b"), adding(1))
        assert retry.duplicate
        assert [one.payload for one in await cluster.leader.messages("$table.stock")] == [b"100", b"101"]


async def test_below_its_level_a_log_knows_a_batch_only_by_its_own_ids(monkeypatch, autojump_clock):
    monkeypatch.setattr(FeatureLevel, "KNOWN", ALIASES_SINCE - 1)
    async with running() as cluster:
        first, other = aliased(batch([message("a")]), b"a"), aliased(batch([message("a")]), b"b")
        results = [await outcome(submit(cluster.leader, one)) for one in (first, first, other)]
        assert [(one.first_seq, one.duplicate) for one in results] == [(1, False), (1, True), (2, False)]


@pytest.mark.parametrize("full", ["disk", "tables"])
async def test_a_full_log_gives_a_stored_key_its_first_result(monkeypatch, full, autojump_clock):
    async with running() as cluster:
        first = keyed(batch([put("tea")]))
        stored = await outcome(submit(cluster.leader, first))
        if full == "disk":
            cluster.leader.core.storage_full = True
        else:
            monkeypatch.setattr(limits.TableLimits, "check", refuse_rows)
        assert submit(cluster.leader, first).result == structs.replace(stored, duplicate=True)
        assert isinstance(submit(cluster.leader, keyed(batch([put("rum")]))).result, KeyReused)
        with pytest.raises(StorageFull):
            submit(cluster.leader, structs.replace(batch([put("rum")]), idempotency_key=b"n" * 16))


def refuse_rows(*_):
    raise StorageFull("the tables have reached their limit")


async def test_a_full_log_does_not_deny_a_key_that_it_is_storing(autojump_clock):
    async with running() as cluster:
        first = keyed(batch([message("a")]))
        ticket = submit(cluster.leader, first)
        cluster.leader.core.storage_full = True
        with pytest.raises(Busy, match="is being stored"):
            submit(cluster.leader, first)
        assert isinstance(await outcome(ticket), Stored)
