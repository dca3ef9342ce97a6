"""A subscription's credit follows what its subscriber consumes, and what a shared link carries."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lanyinglog.client.consumer.credit_window import BUFFER_BYTES_MIN, WINDOW_BYTES_MAX, WINDOW_BYTES_MIN, CreditWindow


class Replay:
    """The node's view of the credit, for a subscriber that consumes all that it is sent."""

    def __init__(self, round_trip_s):
        self.credit_bytes = WINDOW_BYTES_MIN
        self._window = CreditWindow(now=0.0, busy_s=0.0)
        self._round_trip_s = round_trip_s
        self._now = 0.0
        self._busy_s = 0.0

    def consume(self, size, *, seconds, busy_s=0.0):
        self._now += seconds
        self._busy_s += busy_s
        self.credit_bytes -= size
        self._window.spend(messages=1, size=size)
        if self._window.is_due(self._now):
            credit = self._window.grant(now=self._now, busy_s=self._busy_s, round_trip_s=self._round_trip_s)
            assert credit.credit_bytes >= 0
            self.credit_bytes += credit.credit_bytes


@pytest.mark.parametrize("was_fast", [False, True])
@pytest.mark.parametrize(
    ("consumed_per_s", "carried_per_s", "round_trip_s", "window_bytes"),
    [
        pytest.param(10e3, math.inf, 0.0, BUFFER_BYTES_MIN, id="slow subscriber"),
        pytest.param(4e6, math.inf, 0.0, 1e6, id="moderate subscriber"),
        pytest.param(50e6, math.inf, 0.0, WINDOW_BYTES_MAX, id="fast subscriber"),
        pytest.param(2.5e6, 2.5e6, 0.0, 50e3, id="full link"),
        pytest.param(2.5e6, 2.5e6, 0.1, 550e3, id="full and distant link"),
    ],
)
def test_the_window_settles_at_the_lower_limit(was_fast, consumed_per_s, carried_per_s, round_trip_s, window_bytes):
    replay = Replay(round_trip_s)
    if was_fast:
        replay.consume(WINDOW_BYTES_MAX, seconds=0.0)
    for _ in range(10):
        size = replay.credit_bytes
        replay.consume(size, seconds=size / consumed_per_s, busy_s=size / carried_per_s)
    assert replay.credit_bytes == pytest.approx(window_bytes, rel=0.05)


@pytest.mark.parametrize(
    ("round_trip_s", "answer_s", "rounds"),
    [
        pytest.param(0.001, 0.001, 4, id="near"),
        pytest.param(0.1, 0.1, 5, id="distant"),
        pytest.param(0.001, 0.05, 6, id="near, but slow to answer"),
    ],
)
def test_a_subscriber_that_waits_for_the_node_soon_has_the_whole_window(round_trip_s, answer_s, rounds):
    replay = Replay(round_trip_s)
    for _ in range(rounds):
        replay.consume(replay.credit_bytes, seconds=answer_s)
    assert replay.credit_bytes == WINDOW_BYTES_MAX


@given(st.lists(st.tuples(st.integers(1, 2 << 20), st.floats(0, 10))))
def test_a_subscriber_that_has_consumed_everything_has_credit_within_the_limit(pushes):
    replay = Replay(0.001)
    for size, seconds in pushes:
        replay.consume(size, seconds=seconds)
        assert 0 < replay.credit_bytes <= WINDOW_BYTES_MAX
