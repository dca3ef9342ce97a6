"""Compares the opens of users for whom delivery was learned with those of the hold-out group.

The rate of a group is its opens for each broadcast that a user was assigned, whether or not it reached them. One user's
opens are not independent of each other, so the unit of the variance is the user: this is the delta method for a ratio
of sums. The interval is that of the logarithm of the two rates' ratio.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import astuple

Z_95 = 1.959964
OPENS_MIN = 5
"""With fewer opens in a group, the normal approximation does not hold."""


class LiftVerdict(StrEnum):
    BETTER = "better"
    WORSE = "worse"
    UNKNOWN = "not known yet"


class GroupSums(Struct, frozen=True, array_like=True):
    """The sums of assigned and opened broadcasts over the users of one group, with their squares and products. When a
    user's counts change, the old part is taken out.
    """

    assigned: int = 0
    opens: int = 0
    assigned_squares: int = 0
    opens_squares: int = 0
    products: int = 0

    @classmethod
    def of_user(cls, assigned: int, opens: int) -> GroupSums:
        """The sums for a single user who has opened ``opens`` of ``assigned`` broadcasts."""
        return cls(assigned, opens, assigned * assigned, opens * opens, assigned * opens)

    @classmethod
    def of_broadcast(cls, users: int, opens: int) -> GroupSums:
        """The sums of a single broadcast, which each of ``users`` opens at most once."""
        return cls(users, opens, users, opens, opens)

    def __add__(self, other: GroupSums) -> GroupSums:
        return GroupSums(*(ours + theirs for ours, theirs in zip(astuple(self), astuple(other), strict=True)))

    def __mul__(self, users: int) -> GroupSums:
        return GroupSums(*(total * users for total in astuple(self)))

    @property
    def rate(self) -> float:
        return self.opens / self.assigned if self.assigned else 0.0

    def variance_of_log_rate(self) -> float:
        rate = self.rate
        residuals = self.opens_squares - 2 * rate * self.products + rate * rate * self.assigned_squares
        return max(0.0, residuals) / self.opens**2


@dataclass(frozen=True, slots=True)
class Lift:
    """How many more opens learning has brought: 0.1 is 10 %. ``low`` and ``high`` bound the 95 % interval.

    The three are None while there is too little to compare.
    """

    estimate: float | None = None
    low: float | None = None
    high: float | None = None

    @property
    def verdict(self) -> LiftVerdict:
        if self.low is None or self.high is None or self.low <= 0 <= self.high:
            return LiftVerdict.UNKNOWN
        return LiftVerdict.BETTER if self.low > 0 else LiftVerdict.WORSE

    def __str__(self) -> str:
        if self.estimate is None:
            return str(self.verdict)
        return f"{self.verdict}: {self.estimate:+.1%} opens (95% interval: {self.low:+.1%} to {self.high:+.1%})"


def lift(*, learned: GroupSums, held_out: GroupSums) -> Lift:
    if min(learned.opens, held_out.opens) < OPENS_MIN:
        return Lift()
    ratio = learned.rate / held_out.rate
    # If a small group has opened everything, its variance is 0 by luck. One more user who had not would give this.
    variance = sum(max(group.variance_of_log_rate(), 1 / group.opens**2) for group in (learned, held_out))
    margin = math.exp(Z_95 * math.sqrt(variance))
    return Lift(ratio - 1, ratio / margin - 1, ratio * margin - 1)
