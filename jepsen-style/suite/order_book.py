"""The order book of the workload `matcher`. Its matchers keep one in memory, and its checker replays the log in one.

A fill names the order that it was matched with, so a book that has missed or repeated an order soon gives other fills.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from suite.message_ids import MATCHER_TOPIC

GROUP = TABLE = "matcher"
TOPIC = MATCHER_TOPIC
RESULT, SNAPSHOT = "result", "snapshot"
"""The rows of `TABLE`. Results are changes of a row, because the readers of other workloads would not know messages."""
LOTS_MAX = 9


@dataclass(slots=True)
class Book:
    """The state after the order ``seq``. All orders have one price, so those that rest are of one side."""

    seq: int = 0
    resting: list[list[int]] = field(default_factory=list)
    """The seq and the open lots of each, oldest first. A seller's lots are negative."""

    def match(self, seq: int, identity: int) -> list[list[int]]:
        """Enters the order with this id. Returns its fills, each as the seq of a resting order and the lots."""
        self.seq = seq
        rng = random.Random(identity)
        side, lots = rng.choice((1, -1)), rng.randint(1, LOTS_MAX)
        fills = []
        while lots and self.resting and self.resting[0][1] * side < 0:
            oldest = self.resting[0]
            filled = min(lots, abs(oldest[1]))
            fills.append([oldest[0], filled])
            lots -= filled
            oldest[1] += side * filled
            if not oldest[1]:
                del self.resting[0]
        if lots:
            self.resting.append([seq, side * lots])
        return fills
