"""A reader of the tail gets every run of its topics, in order, and few others (P2, P3)."""

from __future__ import annotations

from itertools import count

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.work_count import lines_run

from lanyinglog.format.topics import matcher
from lanyinglog.log import tail_index
from lanyinglog.log.tail_index import TailIndex

TOPICS = ("a", "a.b", "a.b.c", "a.\U0010ffff", "a/", "ab", "b.a", "b", "$sys.a")
FILTERS = (">", "*", "a", "a.>", "a.*", "a.b.>", "*.a", "b", "$sys.>", "nothing", "nothing.>")
entries = st.lists(st.lists(st.sampled_from(TOPICS), max_size=3), max_size=12)
SEQS = count(1)


def runs_of(topics):
    return [(topic, next(SEQS), 1, 1, 0, 1) for topic in topics]


@given(
    st.lists(st.tuples(entries, st.integers(0, 5)), max_size=3),
    st.lists(st.sampled_from(FILTERS), min_size=1, max_size=3),
    st.tuples(st.integers(0, 9), st.integers(0, 3)),
    st.integers(1, 5),
    st.booleans(),
)
@example([([["a.\U0010ffff"]], 0), ([["a"], ["a.b", "a.b"]], 1)], ["a.*"], (0, 0), 1, False)
def test_no_matching_run_is_left_out(parts, filters, margins, block_runs, reverse):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tail_index, "BLOCK_RUNS", block_runs)
        whole, matches = [], matcher(filters)
        index = TailIndex(whole)
        for part, evicted in parts:
            evicted = min(evicted, len(whole))
            del whole[:evicted]
            index.drop(evicted)
            whole += map(runs_of, part)
            stop = max(0, len(whole) - margins[1])
            start = min(margins[0], stop)
            found = list(index.find(filters, start, stop, reverse=reverse))
            positions = [position for position, _, _ in found]
            assert positions == sorted(positions, reverse=reverse)
            assert start == stop or positions[-1] == (start if reverse else stop - 1)
            assert all(start <= position < stop for position in positions)
            in_order = sorted(found, key=lambda one: one[0])
            assert [(at, run) for at, runs, _ in in_order for run in runs if matches(run[0])] == [
                (at, run) for at in range(start, stop) for run in whole[at] if matches(run[0])
            ]


@pytest.mark.parametrize("pattern", ["user.7.inbox", "user.7.>"])
def test_an_inbox_takes_the_same_work_in_entries_with_ten_times_the_users(pattern):
    def work(users):
        index = TailIndex([runs_of(f"user.{number}.inbox" for number in range(users)) for _ in range(5)])
        assert sum(len(runs) for _, runs, _ in index.find([pattern], 0, 5)) == 5
        return lines_run(lambda: list(index.find([pattern], 0, 5)))

    assert work(6_000) == work(600)
