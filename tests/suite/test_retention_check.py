"""The check ``retention`` compares only latencies that were measured under the same load."""

import pytest
from acceptance.assertions import Violated
from acceptance.checks.retention import MESSAGE_BYTES, first_and_last_latency_s
from acceptance.clients import Probe

TRAFFIC_MB = 500


def compare(waits_s):
    """``waits_s`` has the megabytes that were stored before each probe, and its latency."""
    probe = Probe([], pause_s=0.0)
    for megabytes, wait_s in waits_s:
        probe.acked.append((0.0, megabytes * 1_000_000 // MESSAGE_BYTES))
        probe.waits_s.append(wait_s)
    return first_and_last_latency_s(probe, TRAFFIC_MB * 1_000_000)


@pytest.mark.parametrize("early", [0, 3, 100])
def test_quick_probes_before_and_after_the_full_load_do_not_count(early):
    filling = [(0, 0.003)] * early + [(3, 0.04)]
    loaded = [(megabytes, 0.08) for megabytes in range(18, 480, 16)]
    emptying = [(TRAFFIC_MB, 0.003)] * early
    assert compare(filling + loaded + emptying) == (0.08, 0.08)


def test_a_log_that_slows_down_when_it_is_trimmed_shows():
    before = [(megabytes, 0.08) for megabytes in range(18, 80, 16)]
    trimming = [(megabytes, 0.8) for megabytes in range(82, 480, 16)]
    assert compare(before + trimming) == (0.08, 0.8)


def test_a_probe_that_hardly_gets_through_is_a_violation():
    with pytest.raises(Violated, match="only 2 probes"):
        compare([(0, 0.003), (100, 1.0), (400, 3.0)])
