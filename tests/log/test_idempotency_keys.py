"""How a leader proposes batches with an idempotency key."""

import pytest
from msgspec import structs
from support.log.conditional_batches import batch, in_one_round, message, outcome, put, running, submit

from lanyinglog.errors import KeyReused
from lanyinglog.format.increments import Increment
from lanyinglog.format.results import Stored

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("autojump_clock")]
KEY = b"k" * 16


def keyed(one):
    return structs.replace(one, idempotency_key=KEY)


def adding(amount):
    increment = Increment("stock", "tea", amount, None)
    return batch([put("tea", value=increment.placeholder)], increment)


@pytest.mark.parametrize("together", [True, False])
async def test_no_sum_builds_on_an_increment_whose_key_is_taken(together):
    async with running() as cluster:
        first = [keyed(batch([message("orders")]))]
        if not together:
            await outcome(submit(cluster.leader, first.pop()))
        *_, refused, stored = await in_one_round(cluster, *first, keyed(adding(100)), adding(1))
        assert isinstance(refused, KeyReused) and isinstance(stored, Stored)
        assert [one.payload for one in await cluster.leader.messages("$table.stock")] == [b"1"]
