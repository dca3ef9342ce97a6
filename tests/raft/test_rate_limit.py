"""A follower that is far behind gets entries slowly enough for the others, but always faster than the log grows."""

from __future__ import annotations

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from raft.cluster import STEP_S, Cluster

from lanyinglog.raft.engine import APPEND_ENTRIES_MAX
from lanyinglog.raft.messages import Append
from lanyinglog.raft.rate_limit import BURST_BYTES, ENTRY_BYTES, CatchUpLimiter

RATE = 1_000_000.0
STEPS = st.lists(
    st.tuples(st.sampled_from(("grow", "send", "wait")), st.integers(1, 3_000_000)), min_size=1, max_size=60
)


@settings(suppress_health_check=[HealthCheck.too_slow])  # a busy machine is no fault of ours
@given(steps=STEPS)
def test_no_more_is_sent_than_the_rate_and_twice_the_growth_allow(steps: list[tuple[str, int]]) -> None:
    pace, now, sent, grown, largest = CatchUpLimiter(RATE), 100.0, 0, 0, 0
    for kind, amount in steps:
        if kind == "grow":
            pace.grew(amount)
            grown += amount + ENTRY_BYTES
        elif kind == "send" and pace.ready_at(now) <= now:
            pace.spend(amount, now)
            sent += amount
            largest = max(largest, amount)
        elif kind == "wait":
            now += amount / 1e6
        assert sent <= BURST_BYTES + RATE * (now - 100.0) + 2 * grown + largest


@given(sizes=st.lists(st.integers(1, 9_000_000), min_size=1, max_size=50))
def test_a_throttled_follower_may_continue_at_the_stated_time(sizes: list[int]) -> None:
    pace, now = CatchUpLimiter(RATE), 0.0
    for size in sizes:
        pace.spend(size, now)
        now = pace.ready_at(now)
        assert pace.ready_at(now + 1e-6) <= now + 1e-6


def test_twice_what_the_log_grows_by_may_be_sent_at_once() -> None:
    pace = CatchUpLimiter(1.0)
    pace.spend(BURST_BYTES + 1, 0.0)
    for _ in range(100):
        pace.grew(1_000)
        assert pace.ready_at(0.0) == 0.0
        pace.spend(2_000, 0.0)


def test_a_long_silence_does_not_make_a_flood() -> None:
    pace = CatchUpLimiter(RATE)
    assert pace.ready_at(1e6) == 1e6
    pace.spend(BURST_BYTES + 1, 1e6)
    assert pace.ready_at(1e6) > 1e6


def test_a_follower_far_behind_is_throttled_while_the_others_commit() -> None:
    """The follower lacks 40 MiB, which takes over a second at 32 MiB/s. Meanwhile it hears its leader, and the log
    grows."""
    cluster = Cluster(3)
    cluster.elect("n1")
    cluster.cut("n1", "n3")
    with cluster.deferred_log_checks():
        for number in range(40):
            cluster.propose("n1", b"\\0%d" % number + bytes(1 << 20))
            cluster.settle()
        term = cluster["n1"].term
        cluster.heal()
        had, ticks = cluster["n3"].last_index, 0
        while cluster["n3"].last_index < cluster["n1"].last_index:
            cluster.tick(STEP_S)
            cluster.propose("n1", b"\\0small %d" % ticks)
            cluster.settle()
            ticks += 1
            has = cluster["n3"].last_index
            assert (has - had) << 20 <= (32 << 20) * STEP_S + (4 << 20) or has == cluster["n1"].last_index
            had = has
            assert cluster["n1"].commit == cluster["n1"].last_index, "the others do not wait"
    assert 0.6 / STEP_S < ticks < 3 / STEP_S, "about a second for what is not within the last window"
    assert (cluster["n1"].leads, cluster["n1"].term) == (True, term)
    assert cluster["n3"].commands() == cluster["n1"].commands()


def test_a_leader_sends_a_backlog_of_small_entries_in_slices() -> None:
    """All of it fits into one append by its bytes, and reading that in one step would cost the leader its term."""
    backlog = 6_000
    cluster = Cluster(2, logs={"n1": [0, *[1] * backlog]})
    cluster.campaign("n1")
    most = 0
    while cluster["n2"].last_index < backlog + 2:
        cluster.now += 0.02
        for name in cluster.names:
            cluster.turn(name)
            cluster.sync(name)
        appends = [one for one in cluster.queued("n1", "n2") if isinstance(one, Append)]
        most = max(most, sum(len(one.entries) for one in appends))
        cluster.deliver("n1", "n2")
        cluster.deliver("n2", "n1")
    assert APPEND_ENTRIES_MAX <= most <= 4 * APPEND_ENTRIES_MAX, "two appends in each of two turns"
