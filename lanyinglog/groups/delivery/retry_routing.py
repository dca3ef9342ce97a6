"""Keeps retries away from members that are likely to fail them again. No I/O.

A member is *preferred* to a failing one if it is healthy (`health`). It is preferred to a healthy one at which the
message has failed, if it is healthy and has not failed it. A member leaves a retry to those that are preferred to it

1. while one of them has a free slot;
2. if it is the last attempt, until it has waited for `LAST_ATTEMPT_S` in which none of them started a job;
3. if the member is failing, while a reliable one has started a job within `RETRY_S`. Otherwise it would fail a whole
   backlog again and again, and the others would be idle during each backoff.

So nothing waits if all members fail. In an ordered group, a retry that waits here is missing in its lane.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice

from lanyinglog.format.batch import decoded_size
from lanyinglog.format.groups import Mode
from lanyinglog.groups.delivery.health import Precedence
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.ready_queue import RunSlice, as_deliveries, compacted, size_of
from lanyinglog.groups.delivery.retry_queue import QueuedRetry, RetryKind
from lanyinglog.groups.delivery.state import DeliveryState
from lanyinglog.wire.groups import DeliveredRun

LAST_ATTEMPT_S = 60.0
RETRY_S = 5.0


class RetryRouting:
    def __init__(self, state: DeliveryState) -> None:
        self._state = state
        self._now = 0.0  # of the last tick. A group ticks while it has messages and available members

    def tick(self, now: float) -> None:
        self._now = now

    def put(self, parts: Sequence[RunSlice]) -> None:
        """Queues the due retries ``parts``."""
        state = self._state
        if not self._has_choice:
            state.queue.put_retries(parts)
            return
        routed, others = [], []
        for part in parts:
            is_routed = state.group.failed.count_of(part.start) > 0 and not state.retries.has_own_delay(part.start)
            if is_routed:
                state.queue.hold(None, part)
            if is_routed and state.queue.may_begin(part.start):
                routed.append(part)
            else:
                others.append(part)
        state.queue.put_retries(others)
        for part in compacted(routed):
            is_last = 0 < state.group.settings.max_deliver <= state.group.failed.count_of(part.start) + 1
            state.retries.put(part, self._now, is_last=is_last)

    @property
    def _has_choice(self) -> bool:
        """Connectionless workers can't be told apart."""
        state = self._state
        if len(state.members) < 2 or state.group.settings.mode is Mode.EXCLUSIVE:
            return False
        return not all(member.fetches for member in state.members.values())

    def takers(self, wanted: int) -> list[Member]:
        """The first ``wanted`` members in the roster's line that may take a retry."""
        takers: list[Member] = []
        for of_rank in self._state.roster.line_by_rank():
            for member in of_rank:
                if len(takers) >= wanted:
                    return takers
                if self._next_for(member) is not None:
                    takers.append(member)
                elif member.health.is_failing:
                    break  # the answer is the same for the rest of its rank
        return takers

    def take(self, member: Member, messages_max: int, bytes_max: int) -> list[DeliveredRun]:
        """Dequeues retries for ``member`` within both limits. Only a single message may exceed ``bytes_max``."""
        state = self._state
        taken: list[DeliveredRun] = []
        while len(taken) < messages_max and bytes_max > 0:
            found = self._next_for(member)
            if found is None:
                break
            kind, (part, _) = found
            if taken and size_of(part) > bytes_max:
                break
            state.retries.remove_head(kind)
            if not state.queue.may_begin(part.start):  # an earlier message of its lane has come back
                state.queue.put_retries([part])
                continue
            state.queue.hold(member, part)
            taken += as_deliveries(part)
            bytes_max -= decoded_size(taken[-1].run)
        return taken

    def _next_for(self, member: Member) -> tuple[RetryKind, QueuedRetry] | None:
        for is_last in (True, False):
            heads = self._state.retries.heads(is_last=is_last)
            if member.health.is_failing:  # it makes no difference to such a member where a message has failed
                heads = islice(heads, 1)
            for kind, retry in heads:
                if not self._is_left_to_others(member, kind, retry.due_at):
                    return kind, retry
        return None

    def _is_left_to_others(self, member: Member, kind: RetryKind, due_at: float) -> bool:
        avoided = kind.failed_at
        if member.health.is_failing:
            avoided = frozenset()
        elif member.id not in avoided:
            return False
        if self._state.healthy_free_slots(without=avoided):
            return True
        if kind.is_last:
            since = self._now - LAST_ATTEMPT_S
            return self._has_healthy(lambda other: other.id not in avoided and max(other.started_at, due_at) > since)
        if member.health.precedence is Precedence.FAILING:
            since = self._now - RETRY_S
            return self._has_healthy(lambda other: other.health.is_reliable and other.started_at > since)
        return False

    @property
    def awaits_healthy_for_all(self) -> bool:
        """Whether rule 2 keeps first attempts from failing members, because they are the last ones too."""
        if self._state.group.settings.max_deliver != 1:
            return False
        return self._has_healthy(lambda other: other.started_at > self._now - LAST_ATTEMPT_S)

    def _has_healthy(self, is_awaited: Callable[[Member], bool]) -> bool:
        """A silent member counts too, because its handler may only be blocking its event loop."""
        roster = self._state.roster
        if not roster.has_healthy:
            return False
        for member in roster.members.values():
            if not member.health.is_failing and not member.fetches and is_awaited(member):
                return True
        return False
