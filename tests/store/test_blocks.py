"""Blocks give back exactly the runs that were packed, however they are cut, and waste little of their pages."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lanyinglog.format.batch import encode_in_parts
from lanyinglog.store import layout
from lanyinglog.store.blocks import (
    BLOCK_EXTRA_BYTES,
    PAGE_BYTES,
    RUN_EXTRA_BYTES,
    Block,
    KeptRun,
    pack_blocks,
)
from lanyinglog.store.types import Boundary

AFTER = 7
FULL_SHARE = 7 / 8
SHAPES = st.lists(
    st.tuples(st.integers(0, 3), st.integers(1, 3), st.sampled_from([0, 30, 700, 2_100, 5_000, 40_000]), st.booleans()),
    max_size=25,
)
"""For each run: the seqs of the gap before it, its messages, their size, and whether they are random."""


def runs_of(shapes):
    chance, runs, seq = random.Random(1), [], AFTER
    for number, (gap, count, size, is_random) in enumerate(shapes):
        payloads = [chance.randbytes(size) if is_random else bytes(size) for _ in range(count)]
        topic, first_seq = f"orders.{number % 4}", seq + gap + 1
        seq = first_seq + count - 1
        encoded = b"".join(encode_in_parts(topic, payloads))
        runs.append(KeptRun(topic, first_seq, seq, 10**18 + 10 * first_seq, 5 + number // 2, encoded))
    return runs


def end_after(runs):
    last = runs[-1].end if runs else Boundary(AFTER, 5, 10**18)
    return Boundary(last.seq + 2, last.entry + 1, last.timestamp + 20)


def stored(runs):
    """The blocks of ``runs``, as they are read from a disk."""
    return [Block(block.key, block.value) for block in pack_blocks(AFTER, end_after(runs), runs)]


@settings(max_examples=40)
@given(SHAPES)
def test_blocks_cover_their_range_without_a_hole_and_have_every_run(shapes):
    runs = runs_of(shapes)
    blocks = stored(runs)
    assert [block.after for block in blocks] == [AFTER, *(block.end.seq for block in blocks[:-1])]
    assert blocks[-1].end == end_after(runs)
    assert [run for block in blocks for run in block.runs()] == runs
    located = [(*place[:4], block.body[place[4] : place[5]]) for block in blocks for place in block.locations()]
    assert located == [(run.topic, run.first_seq, run.timestamp, run.messages, run.encoded) for run in runs]


@settings(max_examples=40)
@given(SHAPES)
def test_a_seq_finds_its_run_and_a_seq_in_a_gap_finds_none(shapes):
    runs = runs_of(shapes)
    by_seq = {seq: run for run in runs for seq in range(run.first_seq, run.last_seq + 1)}
    for block in stored(runs):
        for seq in range(block.after + 1, block.end.seq + 1):
            assert block.run_with(seq) == by_seq.get(seq)


@settings(max_examples=40)
@given(SHAPES, st.data())
def test_a_cut_has_the_runs_of_its_range_and_ends_between_them_and_the_later_ones(shapes, data):
    block = data.draw(st.sampled_from(stored(runs_of(shapes))))
    inside = {seq for run in block.runs() for seq in range(run.first_seq, run.last_seq)}
    places = [seq for seq in range(block.after, block.end.seq + 1) if seq not in inside]
    after, last_seq = sorted(data.draw(st.lists(st.sampled_from(places), min_size=2, max_size=2, unique=True)))
    cut = block.cut(after, last_seq)
    assert (cut.after, cut.end.seq) == (after, last_seq)
    assert cut.runs() == [run for run in block.runs() if after < run.last_seq <= last_seq]
    for run in block.runs():
        if run.last_seq <= last_seq:
            assert run.entry <= cut.end.entry and run.end.timestamp <= cut.end.timestamp
        else:
            assert run.entry >= cut.end.entry and run.timestamp > cut.end.timestamp


@settings(max_examples=40)
@given(st.lists(st.integers(16, 3 * PAGE_BYTES) | st.integers(16, 70_000), min_size=1, max_size=3))
def test_incompressible_runs_of_any_size_take_little_more_than_their_bytes(sizes):
    runs = runs_of([(0, 1, size, True) for size in sizes] * (1 + 150_000 // sum(size + 60 for size in sizes)))
    for block in stored(runs)[:-1]:
        content = sum(len(run.encoded) + RUN_EXTRA_BYTES for run in block.runs())
        assert len(block.value) >= PAGE_BYTES * FULL_SHARE
        assert len(block.value) + BLOCK_EXTRA_BYTES <= content / FULL_SHARE + 100


def test_small_runs_that_compress_get_blocks_of_one_page():
    blocks = stored(runs_of([(2, 1, 12, True)] * 2_000))
    assert len(blocks) > 5
    assert {PAGE_BYTES - len(block.value) for block in blocks[:-1]} == {16}


def test_a_block_with_a_changed_byte_or_under_another_key_is_damaged():
    [block] = stored(runs_of([(1, 2, 30, True)]))
    for place in range(len(block.value)):
        changed = bytearray(block.value)
        changed[place] ^= 1
        with pytest.raises(layout.Damaged):
            Block(block.key, bytes(changed))
    with pytest.raises(layout.Damaged):
        Block(layout.index_key(block.end.seq + 1), block.value)
