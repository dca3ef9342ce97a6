"""The check ``retention`` tells when a follower counts as down, and which latencies to compare."""

import pytest
from acceptance.assertions import Violated
from acceptance.checks.retention import MESSAGE_BYTES, counts_as_down, first_and_last_latency_s
from acceptance.clients import Probe

TRAFFIC_MB = 500
BOUND_MB = 64
LOADED_MB = range(25, 483, 15)
"""Where the probes of a quick run are stored while the producer's window is full."""
UNREACHABLE = {"role": "unreachable"}


def compare(waits_s):
    """``waits_s`` has the megabytes that were stored before each probe, and its latency."""
    probe = Probe([], pause_s=0.0)
    for megabytes, wait_s in waits_s:
        probe.acked.append((0.0, megabytes * 1_000_000 // MESSAGE_BYTES))
        probe.waits_s.append(wait_s)
    return first_and_last_latency_s(probe, traffic=TRAFFIC_MB * 1_000_000, bound=BOUND_MB * 1_000_000)


@pytest.mark.parametrize("count", [0, 3, 100])
def test_quick_probes_at_the_ends_of_the_run_do_not_count(count):
    filling = [(0, 0.003), (10, 0.04)] * count
    loaded = [(megabytes, 0.08) for megabytes in LOADED_MB]
    emptying = [(TRAFFIC_MB - 10, 0.04), (TRAFFIC_MB, 0.003)] * count
    assert compare(filling + loaded + emptying) == (0.08, 0.08)


@pytest.mark.parametrize("slow_from_mb", [BOUND_MB, 200, 400])
def test_a_log_that_slows_down_beyond_its_limit_shows(slow_from_mb):
    before = [(megabytes, 0.08) for megabytes in LOADED_MB if megabytes < slow_from_mb]
    after = [(megabytes, 0.8) for megabytes in LOADED_MB if megabytes >= slow_from_mb]
    assert compare(before + after) == (0.08, 0.8)


def test_a_probe_that_hardly_gets_through_is_a_violation():
    with pytest.raises(Violated, match="no probe was stored between 17 and 64 MB"):
        compare([(0, 0.003), (100, 1.0), (400, 3.0)])


def status(role, *, silent_s):
    health = {"clock_ns": 100 * 10**9, "peers_heard_ns": {"n3": (100 - silent_s) * 10**9}, "election_timeout_ms": 2_000}
    return {"role": role, "health": health}


def test_a_follower_counts_as_down_only_if_the_leader_has_not_heard_from_it():
    assert counts_as_down("n3", [UNREACHABLE, status("leader", silent_s=2)])
    assert counts_as_down("never heard", [status("leader", silent_s=0)])
    assert not counts_as_down("n3", [UNREACHABLE, status("leader", silent_s=1)])
    assert not counts_as_down("n3", [UNREACHABLE, status("follower", silent_s=9)])
