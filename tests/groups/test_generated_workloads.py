"""Generated workloads, in which jobs and workers fail, keep the bounds of ``support/groups/workloads/bounds.py``."""

from __future__ import annotations

import pytest
from support.groups.workloads.bounds import violations
from support.groups.workloads.generation import KINDS, generate
from support.groups.workloads.playing import play

SEEDS = range(1, 5 * len(KINDS) + 1)


@pytest.mark.parametrize("seed", SEEDS)
def test_workload_keeps_the_bounds(seed):
    load = generate(seed)
    assert violations(play(load)) == {}, str(load)
