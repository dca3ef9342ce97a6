"""Selects the share of an audience with the highest scores, without holding the audience in memory."""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable

from lanyinglog.push.broadcasts.learning.experiment import draw

SAMPLE_MAX = 20_000
"""The share is exact for audiences up to this size. In larger ones it is within 0.7 % of the audience (95 %)."""

Rank = tuple[float, float]
"""A score, and a random number that orders equal scores."""


def rank(broadcast: str, user: str, score: float) -> Rank:
    return score, draw(f"rank {broadcast}", user)


class MemberSample:
    """Keeps `SAMPLE_MAX` random members of those that it is given. Their ranks decide the cutoff."""

    def __init__(self, broadcast: str) -> None:
        self._salt = f"sample {broadcast}"
        self._heap: list[tuple[float, str, float | None]] = []

    def add(self, user: str, score: float | None) -> None:
        add = heapq.heappush if len(self._heap) < SAMPLE_MAX else heapq.heappushpop
        add(self._heap, (draw(self._salt, user), user, score))

    def members(self) -> list[tuple[str, float | None]]:
        return [(user, score) for _, user, score in self._heap]


def cutoff(sample: Iterable[Rank], share: float) -> Rank | None:
    """The lowest rank that belongs to the top ``share``, which is rounded up to whole users. None for no users."""
    ranks = sorted(sample, reverse=True)
    # Without the rounding, 7 % of 100 would be 7.000000000000001, and so 8.
    return ranks[max(1, math.ceil(round(share * len(ranks), 6))) - 1] if ranks else None
