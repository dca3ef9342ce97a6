"""The search for a sustained rate, against a queue that is computed."""

import pytest

from benchmarks.harness import sustained


def latencies(rate, capacity):
    """For three seconds of load. The first messages are quick, because nothing is batched yet."""
    offered = [number / rate for number in range(3 * rate)]
    return [(at, min(at, 0.2) + max(0, at * rate / capacity - at)) for at in offered]


@pytest.mark.trio
@pytest.mark.parametrize("start", [500, 950, 1_800])
async def test_the_search_ends_near_the_capacity(start):
    async def offer(rate):
        return sustained.is_sustained(latencies(rate, 1_000))

    assert 930 <= await sustained.search(offer, start) <= 1_050


def test_a_long_queue_is_not_sustained_although_it_does_not_grow():
    assert not sustained.is_sustained([(at, 2.0) for at in range(8)])
