"""The benchmark of learning uses only the past, and says what is wrong with its data."""

import gzip

import pytest

from benchmarks.commands import learning
from benchmarks.processes import BenchmarkError

DAY, HOUR = 86_400, 3_600


def test_a_habit_counts_only_from_the_week_after_it_began():
    before = [(day * DAY + 8 * HOUR, "anna") for day in range(1, 8)]
    habit = [(day * DAY + 8 * HOUR, "anna") for day in range(8, 15)]
    changed = [(day * DAY + 20 * HOUR, "anna") for day in range(8, 15)]
    assert learning.visits_in_chosen_hours(before + habit) == (1, 1)
    assert learning.visits_in_chosen_hours(before + changed) == (0, 0)


def test_rates_that_differ_only_as_much_as_sampling_does_become_equal():
    assert learning.shrunk([(1_000, 20), (1_000, 21)]) == pytest.approx([0.0205] * 2)
    assert learning.shrunk([(10**8, 10**6), (10**8, 3 * 10**6)]) == pytest.approx([0.01, 0.03], rel=0.001)


def test_a_missing_file_or_column_is_named(tmp_path):
    with pytest.raises(BenchmarkError, match=r"cannot read .*movietweetings"):
        next(learning.report(tmp_path, 1))
    (tmp_path / "movietweetings.csv.gz").write_bytes(gzip.compress(b"time,name\n1,anna\n"))
    with pytest.raises(BenchmarkError, match="has no column 'user'"):
        next(learning.report(tmp_path, 1))
