"""Assigns users to the hold-out group, to a broadcast's trial, and to variants.

Each assignment is a salted hash of the user's name. So any pusher repeats it after a crash, and nothing is stored.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b

HELD_OUT_SHARE = 0.1
TRIAL_SHARE = 0.2


def draw(salt: str, user: str) -> float:
    """Hashes ``salt`` and ``user`` to a number from 0 to 1, without 1. It is uniform over users and independent between
    salts.
    """
    digest = blake2b(f"{salt}\0{user}".encode(), digest_size=6).digest()
    return int.from_bytes(digest) / (1 << 48)


def is_held_out(user: str) -> bool:
    """Whether ``user`` is in the hold-out group, for which nothing learned is used. The group is the same for all
    broadcasts, so that results add up by user.
    """
    return draw("hold-out", user) < HELD_OUT_SHARE


def is_in_trial(broadcast: str, user: str) -> bool:
    """Whether ``user`` gets a random variant before the best one is chosen.

    Held-out users are in the trial as often as others. Otherwise they would get the broadcast earlier, have more time
    to open it, and seem to do better.
    """
    return draw(f"trial {broadcast}", user) < TRIAL_SHARE


def variant_for(broadcast: str, user: str, *, variants: int, best: int | None) -> int:
    """The variant for ``user``: ``best``, or a random one during the trial (None) and for held-out users."""
    if best is not None and not is_held_out(user):
        return best
    return int(draw(f"variant {broadcast}", user) * variants)


def best_variant(users: Sequence[int], opens: Sequence[int]) -> int:
    """The variant with the highest rate of opens in the trial; the first of equals."""
    return max(range(len(users)), key=lambda variant: opens[variant] / users[variant] if users[variant] else 0.0)
