"""The benchmark of compaction measures the orders that it says."""

from __future__ import annotations

import json
import random

import pytest

from benchmarks.commands.compaction import ORDER_BYTES, order_of


@pytest.mark.parametrize("number", [1, 1_000_000])
def test_an_order_is_json_of_the_stated_size(number):
    chance = random.Random(1)
    for order in (order_of(number, number, chance) for _ in range(100)):
        assert (len(order), json.loads(order)["order"]) == (ORDER_BYTES, number)
