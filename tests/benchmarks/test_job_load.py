"""The ideal scheduler, against which the scenario *jobs* measures."""

import pytest

from benchmarks.loads.job_load import UTILISATION, PlannedJob, ideal_starts, plan_jobs


@pytest.mark.parametrize(
    ("keys", "slots", "starts"),
    [
        pytest.param([None] * 3, 3, [0, 1, 2], id="free slots"),
        pytest.param([None] * 3, 2, [0, 1, 10], id="the first slot that is free"),
        pytest.param(["a", "a", "b"], 2, [0, 10, 2], id="a busy key is passed"),
    ],
)
def test_a_job_starts_as_soon_as_a_slot_and_its_key_are_free(keys, slots, starts):
    jobs = [PlannedJob(number, 10, key) for number, key in enumerate(keys)]
    assert ideal_starts(jobs, slots) == starts


def test_the_jobs_use_the_stated_share_of_the_slots():
    busy_s = sum(job.takes_s for job in plan_jobs(8, 2_000, is_keyed=False))
    assert busy_s / (8 * 2_000) == pytest.approx(UTILISATION, rel=0.05)
