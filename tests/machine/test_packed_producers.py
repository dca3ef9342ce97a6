"""Producers that are kept as rows take little memory, and behave like the others."""

from __future__ import annotations

import random
import sys
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from lanyinglog.format.levels import OWNERS_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine import packed_map, packed_rows, producers


def history(*, reloads: bool) -> list[object]:
    rng, table, rows, seen = random.Random(1), producers.Producers(), {}, []
    keys = [bytes([place]) * size for place in range(20) for size in (16, 17)]
    timestamp = 0
    for seq in range(1, 1_000):
        key, timestamp = rng.choice(keys), timestamp + rng.choice((0, 1, 1, 1, 40))
        number = 1
        while (verdict := table.verdict(key, number)) is not None:
            seen.append(verdict)
            number += 1
        table.accept(key, number, Stored(seq, 1, timestamp), OWNERS_SINCE, rng.choice(("", "a", "a", "a", "ab")))
        seen.append((list(table), len(table), dict(table.held)))
        if seq % 25 == 0:
            rows = {key: row for key, row in (rows | table.take_changes()).items() if row is not None}
            seen.append(rows)
            if reloads:
                table = producers.Producers()
                table.load(rows)
    return seen


def test_packing_and_reloading_change_no_verdict_row_or_eviction(monkeypatch) -> None:
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 20)
    monkeypatch.setattr(producers, "IDLE_NS_MAX", 300)
    unpacked = history(reloads=False)
    monkeypatch.setattr(producers, "RECENT_MAX", 3)
    monkeypatch.setattr(packed_rows, "PART_ROWS", 4)
    assert history(reloads=False) == unpacked == history(reloads=True)


SHORT = st.lists(st.sampled_from([0, 1, 255]), max_size=3).map(bytes)
"""Many of these begin with each other."""


@given(st.dictionaries(SHORT, SHORT), st.lists(st.tuples(SHORT, SHORT)))
def test_a_packed_map_has_the_pairs_of_a_dict(model, changes) -> None:
    with patch.object(packed_map, "BUCKETS", 2):
        packed = packed_map.PackedMap(packed_map.record_of(*pair) for pair in model.items())
        for key, value in changes:
            assert packed.get(key) == model.get(key)
            if key in model:
                packed.remove(key, model.pop(key))
            else:
                packed.add(key, value)
                model[key] = value
        assert len(packed) == len(model)
        assert {key: packed.get(key) for key in model} == model


def test_an_idempotency_key_takes_one_allocation(monkeypatch) -> None:
    monkeypatch.setattr(producers, "RECENT_MAX", 10)
    table, before = producers.Producers(), sys.getallocatedblocks()
    for seq in range(5_000):
        table.accept(seq.to_bytes(16), 1, Stored(seq, 1, seq), OWNERS_SINCE)
    table.take_changes()
    assert sys.getallocatedblocks() - before < 2 * len(table)
