"""Asks members to give back prefetched messages, while others have a free slot and nothing to start. No I/O.

A worker that reports its slots gives back most of its surplus unasked (`client.consumer.demand`). This covers those
that prefetch up to their credit: workers that take batches or poll, and those of earlier releases.

The leader only asks. A message moves when its member has released it, so no job runs twice because of this.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import NamedTuple

from lanyinglog.format.groups import Mode
from lanyinglog.format.ranges import ENDLESS
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.reading import Reading
from lanyinglog.groups.delivery.state import DeliveryState

FRESH_S = 0.05
"""A member keeps a message for at least this long, because the report of its start may be on the way."""
ASK_INTERVAL_S = 0.15
"""Minimum interval between two requests to the same member."""
LIMITED_S = 2.0
"""For this long after a request, a member without a free slot does not get back what it has released."""
FETCH_RETURNS_S = 1.0
"""A connectionless worker that has got nothing counts as a free slot for this long, because it will ask again."""


class ReclaimRequest(NamedTuple):
    """``member`` should release up to this many ``messages``."""

    member: Member
    messages: int


class Reclaiming:
    def __init__(self, state: DeliveryState, reading: Reading) -> None:
        self._state = state
        self._reading = reading
        self._empty_fetch_at = -math.inf
        self._limited: dict[Member, None] = {}  # the members that have a `Member.held_max`

    def note_empty_fetch(self, now: float) -> None:
        self._empty_fetch_at = now

    def may_be_due(self, now: float) -> bool:
        """Whether `requests` could return something as time passes, even if nothing else changes."""
        if not self._unfilled_slots(now):
            return False
        return any(member.may_prefetch for member in self._state.members.values())

    def requests(self, last_seq: int, now: float) -> list[ReclaimRequest]:
        """The requests to send now, in a log that ends at ``last_seq``. The most loaded members are asked first."""
        self._end_limits(now)
        slots = self._unfilled_slots(now)
        if not slots or self._reading.next_reading(last_seq) is not None:
            return []
        members = [member for member in self._state.members.values() if self._may_ask(member, now)]
        members.sort(key=lambda member: len(member.held), reverse=True)
        requests = []
        for member in members:
            lanes = self._movable_lanes(member, now)
            moved = lanes[: max(slots, len(lanes) // 2)]  # at least half, so that a backlog is soon shared
            if not moved:
                continue
            requests.append(self._ask(member, sum(moved), now))
            slots -= len(moved)
            if slots <= 0:
                break
        return requests

    def _unfilled_slots(self, now: float) -> int:
        """The free slots for which the leader has no message."""
        state = self._state
        if state.group.paused or state.group.settings.mode is Mode.EXCLUSIVE:
            return 0
        if not state.roster.totals.in_flight:
            return 0
        if state.ready_for_anyone and state.capacity > 0:
            return 0
        if now - self._empty_fetch_at < FETCH_RETURNS_S:
            return state.free_slots + 1
        return state.free_slots

    def _may_ask(self, member: Member, now: float) -> bool:
        return member.may_prefetch and member.is_responsive and now - member.asked_at >= ASK_INTERVAL_S

    def _movable_lanes(self, member: Member, now: float) -> list[int]:
        """The number of messages in each lane that ``member`` could give back, the newest lane first."""
        state = self._state
        fresh_after = now - FRESH_S + state.group.settings.ack_timeout_s
        sizes = Counter[int | None]()
        kept = {state.queue.lane_of(seq) for seq in member.lent}
        kept.add(None)  # a lane that is not known yet
        is_working = bool(member.lent)
        for seq, delivery in member.held.items():
            lane = state.queue.lane_of(seq)
            if lane not in sizes and delivery.expires_at > fresh_after:
                kept.add(lane)
            if seq in member.begun:
                kept.add(lane)
                is_working = True
            sizes[lane] += 1
        lanes = [size for lane, size in sizes.items() if lane not in kept]
        if not member.wants and not is_working:
            # Such a member releases even a job that it is about to start, so two slow ones could swap it for ever.
            del lanes[:1]
        return lanes[::-1]

    def _ask(self, member: Member, messages: int, now: float) -> ReclaimRequest:
        member.asked_at = now
        member.limit_held(len(member.held) - messages)
        self._limited[member] = None
        return ReclaimRequest(member, messages)

    def _end_limits(self, now: float) -> None:
        for member in list(self._limited):
            if now - member.asked_at >= LIMITED_S:
                member.limit_held(ENDLESS)
                del self._limited[member]
