"""How many messages of one lane a member of a `key_shared` group may have. No I/O.

A member runs only one message of a lane at a time, so the others of that lane merely wait in it.

1. A member that prefetches up to its credit gets messages of its own lanes first, and then takes free lanes. But its
   credit is first spread over several lanes.
2. A member that asks for a number of messages gets them one by one, from the lanes that `lane_turns` chooses. For a
   free slot it gets no message that would wait for an earlier one. Of one lane, it prefetches enough for one slot.
3. The last eighth of a credit is a reserve, so that keys whose handlers are slow or hang do not keep out the keys that
   come later. A lane uses it only while it has less than a third of what is left there.
4. A member that prefetches up to its credit may take batches, which that would leave short. So only a single lane is
   kept out of its reserve. A webhook takes no batches, and keeps rule 3.
5. A member with more lanes than slots lets some run out while the slots of others are free. Those lanes then move.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from lanyinglog.groups.delivery.member import Member

SPREAD_LANES = 16
"""Over how many lanes a member's messages are spread, if its share of the lanes is that large."""
RESERVE_DIVISOR = 8
RESERVE_SHARE_DIVISOR = 3
"""The eighth and the third of rule 3. With a credit of 512, it then takes a dozen slow keys to use up the reserve."""


def spread_per_lane(member: Member) -> int:
    """The most messages of one lane, until the member has several lanes (rule 1)."""
    return max(1, member.credit_messages // SPREAD_LANES)


def prefetched_per_lane(member: Member, lanes: int) -> int:
    """Up to how many open messages each of ``lanes`` is filled, even if it can start none (rule 2).

    It is the running one and twice a slot's share of the window, because some have ended and wait for their commit.
    """
    prefetched = member.room - member.free_slots
    if prefetched <= 0:
        return 0
    window = member.window or prefetched  # a worker need not report its window or its slots
    slots = member.slots or SPREAD_LANES
    return 1 + 2 * math.ceil(window / min(max(lanes, 1), slots))


def kept_per_lane(window: int) -> int:
    """How many prefetched messages of a lane a member may keep while other lanes wait.

    It is twice the most that rule 2 gives it, so that a rate which merely varies moves no message.
    """
    return 2 * (1 + 2 * window)


def continued_lanes(member: Member, own: Collection[int], unfilled_slots: int) -> Collection[int]:
    """Those of its ``own`` lanes that ``member`` gets more of (rule 5). They are sorted, so that the choice lasts."""
    if not unfilled_slots or not member.slots:
        return own
    return sorted(own)[: max(member.slots, len(own) - unfilled_slots)]


def reserve_of(member: Member) -> int:
    return member.credit_messages // RESERVE_DIVISOR


def batched_per_lane(member: Member) -> int:
    """The most messages of one lane, for a member that may take batches (rule 4)."""
    return member.credit_messages - reserve_of(member)


def fits_in_lane(member: Member, open_count: int, taken: int) -> int:
    """How many more messages a lane with ``open_count`` may have, after ``taken`` of other lanes (rule 3)."""
    unused = member.credit_messages - member.open_messages - taken
    reserve = reserve_of(member)
    share_of_reserve = max(1, min(unused, reserve) // RESERVE_SHARE_DIVISOR)
    return max(unused - reserve, share_of_reserve - open_count)
