"""Decides which member of a group gets the next messages. No I/O.

1. Members are woken in the order of the `roster`'s line: those with a free slot first. No more are woken than there are
   messages for.
2. A member gets no more than its credit allows, and no more than it has asked for (`Member.room`).
3. Free slots are filled first. A member prefetches only what the free slots of the others leave over.
4. Prefetching evens out what the members hold.
5. A suspected poison message goes before all others, to a member that holds nothing else. If there is none, one member
   is drained for it.
6. A failing member (`health`) gets only what the free slots of healthy ones leave over, and a single job as a probe.
7. The retries of `retry_routing` take turns with the other messages, so that neither keep out the others.

In an ordered group, `keyed_queue` then chooses the keys. `reclaiming` moves messages that were prefetched in vain.
"""

from __future__ import annotations

import math

from lanyinglog.format.batch import decoded_size
from lanyinglog.groups.delivery.health import Precedence
from lanyinglog.groups.delivery.member import Delivery, Member
from lanyinglog.groups.delivery.ready_queue import RunSlice, as_deliveries
from lanyinglog.groups.delivery.retry_routing import RetryRouting
from lanyinglog.groups.delivery.state import DeliveryState
from lanyinglog.wire.groups import DeliveredRun

DELIVERY_BYTES_MAX = 256 << 10
"""The most bytes in one delivery frame, unless a single message is larger."""
DELIVERY_MESSAGES_MAX = 4_096
"""The most messages in one delivery frame, which bounds the time to build it."""


class JobAssignment:
    def __init__(self, state: DeliveryState, retry_routing: RetryRouting) -> None:
        self._state = state
        self._retry_routing = retry_routing
        self._is_turn_of_retries = True
        self.delivered_at = -math.inf
        """When a member last got a message."""

    def members_to_wake(self) -> list[Member]:
        """The waiting members that should call `take` now (rule 1)."""
        state, roster = self._state, self._state.roster
        if not state.ready or state.group.paused:
            return []
        capacity = state.capacity
        if capacity <= 0:
            return []
        if state.queue.unseen or (state.suspects.isolated and state.is_ordered):  # it is not known who may take what
            return roster.call_first(len(roster.members))
        holders = state.queue.holders_with_messages(roster.take_new_in_line())
        woken = [member for member in holders if roster.call(member)]
        if state.retries.ready:
            takers = self._retry_routing.takers(min(capacity, state.retries.ready))
            woken += [member for member in takers if roster.call(member)]
        return woken + roster.call_first(min(capacity, state.ready_for_anyone - state.retries.ready))

    def take(self, member: Member, now: float) -> list[DeliveredRun]:
        """Assigns messages to ``member``, and returns them."""
        state = self._state
        if not member.can_receive or state.group.paused or state.awaits_predecessor:
            return []
        suspect = self._next_suspect()
        if suspect is not None and not member.open_messages:
            runs = self._take_alone(member, suspect)
        elif suspect is not None and self._may_drain(member):
            state.suspects.draining = member
            return []
        else:
            runs = self._take_in_turns(member)
        expires_at = now + state.group.settings.ack_timeout_s
        for run in runs:
            member.give(run.ranges, Delivery(expires_at, decoded_size(run.run) // run.messages + 1))
        if runs:
            member.note_delivery(now)
            self.delivered_at = now
        return runs

    def _take_in_turns(self, member: Member) -> list[DeliveredRun]:
        """Rule 7."""
        if not self._state.retries.ready:
            self._is_turn_of_retries = True
            return self._take_queued(member)
        if self._is_turn_of_retries:
            runs = self._take_retries(member) or self._take_queued(member)
        else:
            runs = self._take_queued(member) or self._take_retries(member)
        if runs:
            self._is_turn_of_retries = not self._is_turn_of_retries
        return runs

    def _take_retries(self, member: Member) -> list[DeliveredRun]:
        state = self._state
        own_slots = state.roster.free_slots_of(member)
        other_slots = state.free_slots - own_slots
        if not member.health.is_failing:
            other_slots = state.healthy_free_slots(without=[member.id])
        left_over = max(own_slots, state.retries.ready - other_slots)  # rule 3
        even_share = math.ceil(state.retries.ready / max(1, state.roster.totals.available))
        messages_max = min(self._messages_max(member), left_over, even_share)
        return self._retry_routing.take(member, messages_max, _bytes_max(member))

    def _messages_max(self, member: Member) -> int:
        messages_max = min(member.room, self._state.capacity, DELIVERY_MESSAGES_MAX)
        if member.health.precedence is Precedence.PROBED:
            return min(messages_max, 1)
        return messages_max

    def _take_queued(self, member: Member) -> list[DeliveredRun]:
        state = self._state
        own_slots = state.roster.free_slots_of(member)
        other_slots = state.free_slots - own_slots
        lanes_max = max(own_slots, state.queue.for_anyone - other_slots)  # rule 3
        if member.health.precedence is Precedence.FAILING:
            lanes_max = min(lanes_max, self._left_to_failing())
        messages_max = min(self._messages_max(member), self._share(member, own_slots))
        unfilled_slots = max(0, other_slots - state.queue.for_anyone)
        return state.queue.take(member, messages_max, _bytes_max(member), len(state.members), lanes_max, unfilled_slots)

    def _left_to_failing(self) -> int:
        """Rule 6."""
        if self._retry_routing.awaits_healthy_for_all:
            return 0
        return max(0, self._state.queue.for_anyone - self._state.healthy_free_slots())

    def _share(self, member: Member, own_slots: int) -> int:
        """How many of the ready messages are a fair share for ``member`` (rule 4)."""
        state, totals = self._state, self._state.roster.totals
        available = max(1, totals.available)
        even_share = math.ceil(state.queue.ready / available)
        if state.is_ordered:  # only a lane's holder can take its messages, so loads can't be evened out
            return even_share
        even_load = math.ceil((state.queue.ready + totals.load) / available)
        return max(min(even_share, own_slots), even_load - len(member.held))

    # -------------------------------------------------------------------------------------------------------- rule 5
    def _next_suspect(self) -> RunSlice | None:
        for part in self._state.suspects.isolated:
            if self._state.queue.may_begin(part.start):
                return part
        return None

    def _may_drain(self, member: Member) -> bool:
        """One member at a time is drained. One that has stopped asking for messages would never take the suspect."""
        draining = self._state.suspects.draining
        return draining is None or draining is member or draining.room <= 0

    def _take_alone(self, member: Member, suspect: RunSlice) -> list[DeliveredRun]:
        state = self._state
        state.suspects.isolated.remove(suspect)
        state.suspects.draining = None
        state.queue.hold(member, suspect)
        member.alone = True
        return as_deliveries(suspect)


def _bytes_max(member: Member) -> int:
    return min(member.credit_bytes - member.open_bytes, DELIVERY_BYTES_MAX)
