"""A seed always gives the same faults at the same times, of all kinds, and scenarios follow their scripts."""

from __future__ import annotations

from itertools import pairwise

import pytest
from suite import faults, scenarios, schedule
from suite.nemesis import FaultSpec

NAMES = ("n1", "n2", "n3")


def _draw(seed: int, seconds: float = 60.0) -> list[FaultSpec]:
    return schedule.draw(seed, seconds=seconds, names=faults.NAMES, nodes=3)


def test_a_seed_draws_the_same_schedule_each_time_and_another_seed_another_one() -> None:
    assert _draw(7) == _draw(7)
    assert _draw(7) != _draw(8)


def test_a_schedule_is_dense_ordered_and_ends_in_time() -> None:
    for seed in range(50):
        specs = _draw(seed)
        assert len(specs) >= 20, "at least one fault every three seconds"
        assert specs[0].start_s >= schedule.QUIET_S
        assert all(a.start_s < b.start_s for a, b in pairwise(specs))
        assert all(spec.start_s + spec.seconds <= 60.0 + 0.3 for spec in specs)


def test_hard_faults_leave_time_to_recover_unless_they_are_meant_to_overlap() -> None:
    for seed in range(50):
        free_from = 0.0
        for spec in _draw(seed):
            if faults.load(spec.fault).HARD:
                assert spec.overlaps or spec.start_s >= free_from
                free_from = max(free_from, spec.start_s + spec.seconds + schedule.RECOVERY_S)


def test_every_fault_comes_sooner_or_later() -> None:
    seen = {spec.fault for seed in range(20) for spec in _draw(seed)}
    assert seen == set(faults.NAMES)


@pytest.mark.parametrize("name", faults.ALL_NAMES)
def test_a_fault_says_what_it_does_and_what_it_needs(name: str) -> None:
    assert faults.purpose(name).endswith(".")
    assert set(faults.load(name).NEEDS) <= set(faults.CAPABILITIES)
    assert faults.missing(name, []) == list(faults.load(name).NEEDS)
    assert not faults.missing(name, faults.CAPABILITIES)


@pytest.mark.parametrize("name", sorted(scenarios.SCENARIOS))
def test_a_scenario_is_repeated_as_written_with_faults_that_exist(name: str) -> None:
    scenario = scenarios.SCENARIOS[name]
    specs = scenarios.specs(name, 5, 60.0)
    assert specs == scenarios.specs(name, 5, 60.0)
    cycles = int((60.0 - 2.0) // scenario.cycle_s)
    assert [spec.fault for spec in specs] == [step[2] for step in scenario.script] * cycles
    assert {spec.fault for spec in specs} <= set(faults.NAMES)


def test_each_once_has_every_fault_once_and_keeps_the_hard_ones_in_one_sequence() -> None:
    hard, soft = schedule.each_once(7, names=faults.NAMES, nodes=3)
    assert sorted(spec.fault for spec in hard + soft) == sorted(faults.NAMES)
    assert {spec.fault for spec in hard} == {name for name in faults.NAMES if faults.load(name).HARD}
    assert len({spec.number for spec in hard + soft}) == len(faults.NAMES)
    assert [hard, soft] == schedule.each_once(7, names=faults.NAMES, nodes=3)
    assert [hard, soft] != schedule.each_once(8, names=faults.NAMES, nodes=3)
