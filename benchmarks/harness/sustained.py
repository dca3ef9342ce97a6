"""Searches for the highest rate that a system sustains: the one at which its queue does not grow."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from statistics import median

GROWTH_MAX = 0.05
"""Seconds of latency for each second of load. A system that falls behind by a twentieth reaches this."""
LATENCY_S_MAX = 1.0
STEP = 1.25
PRECISION = 1.12
STEPS_MAX = 6


def is_sustained(latencies: Sequence[tuple[float, float]]) -> bool:
    """``latencies`` are pairs of when a message was offered, and how long it took.

    It compares the second and the last quarter. In the first, batches are still growing to their size.
    """
    ordered, quarter = sorted(latencies), max(1, len(latencies) // 4)
    parts = ordered[-3 * quarter :][:quarter], ordered[-quarter:]
    (early_at, early_s), (late_at, late_s) = (map(median, zip(*part, strict=True)) for part in parts)
    return late_s <= LATENCY_S_MAX and late_s - early_s <= GROWTH_MAX * (late_at - early_at)


async def search(offer: Callable[[int], Awaitable[bool]], start: float) -> int:
    """The highest rate for which ``offer`` returned true, or 0. It ends within `PRECISION`, or after `STEPS_MAX`."""
    low, high, rate = 0, math.inf, start
    for _ in range(STEPS_MAX):
        rate = max(1, round(rate))
        low, high = (rate, high) if await offer(rate) else (low, rate)
        if high <= PRECISION * low * 1.001:
            break
        rate = low * STEP if high == math.inf else math.sqrt(low * high) if low else high / STEP
    return low
