"""Keeps retries away from members that are likely to fail them again. No I/O.

A member is *preferred* to a failing one if it is healthy (`health`). It is preferred to a healthy one at which the
message has failed, if it is healthy and has not failed it. A member leaves a retry to those that are preferred to it

1. while one of them has a free slot;
2. if it is the last attempt and the member may be broken, until it has waited for `LAST_ATTEMPT_S` in which none of
   them started a job;
3. if the member is failing, while a reliable one has started a job within `RETRY_S`. Otherwise it would fail a whole
   backlog again and again, and the others would be idle during each backoff.

Rule 2 also makes a member that is not reliable, and not yet failing, wait for reliable ones.

Only last attempts may be left, by which a member could then never recover. So it gets a single one despite rule 2 if
another member has recovered since its own last failure, or if that failure and the wait are `LAST_ATTEMPT_S` old.
That risks a dead letter, so each further one takes `RISK_BACKOFF` times as long, until the member succeeds.

Nothing waits if all members fail. In an ordered group, a retry that waits here is missing in its lane.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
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
RISK_BACKOFF = 3
FETCH_GAP_S = 2.0
"""Connectionless workers count as gone when they have held no job for this long."""


class RetryRouting:
    def __init__(self, state: DeliveryState) -> None:
        self._state = state
        self._now = 0.0  # of the last tick. A group ticks while it has messages and available members
        self._wall_ns = 0
        self._recovered_ns = 0  # when the outage of a healthy member last ended
        self._fetched_at = -math.inf  # when a tick last found a job at a connectionless worker
        self._has_ticked = False  # since `takers`

    def set_time(self, now: float, wall_ns: int) -> None:
        self._now = now
        self._wall_ns = wall_ns

    def tick(self) -> None:
        self._has_ticked = True
        if self._state.backlog.has_fetched:
            self._fetched_at = self._now
        if self._state.retries.ready:
            self._recovered_ns = max((member.health.recovered_ns for member in self._healthy()), default=0)
        failing = self._state.roster.failing
        if failing and any(self._healthy()):
            for member in failing:
                member.time_probe(self._now)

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
        state = self._state
        if state.group.settings.mode is Mode.EXCLUSIVE:
            return False
        if all(member.fetches for member in state.members.values()):
            return False
        return len(state.members) > 1 or self._has_fetchers

    @property
    def _has_fetchers(self) -> bool:
        return max(self._fetched_at, self._state.fetchers.started_at) > self._now - FETCH_GAP_S

    def takers(self, wanted: int) -> list[Member]:
        """The first ``wanted`` members in the roster's line that may take a retry."""
        asks_all, self._has_ticked = self._has_ticked, False
        takers: list[Member] = []
        for of_rank in self._state.roster.line_by_rank():
            for member in of_rank:
                if len(takers) >= wanted:
                    return takers
                if self._next_for(member, is_idle=not member.held) is not None:
                    takers.append(member)
                elif member.health.is_failing and not asks_all:
                    break  # the answer is mostly the same for the rest of its rank, who may be thousands
        return takers

    def take(self, member: Member, messages_max: int, bytes_max: int) -> list[DeliveredRun]:
        """Dequeues retries for ``member`` within both limits. Only a single message may exceed ``bytes_max``."""
        state = self._state
        taken: list[DeliveredRun] = []
        while len(taken) < messages_max and bytes_max > 0:
            found = self._next_for(member, is_idle=not (member.held or taken))
            if found is None:
                break
            kind, (part, due_at) = found
            if taken and size_of(part) > bytes_max:
                break
            state.retries.remove_head(kind)
            if not state.queue.may_begin(part.start):  # an earlier message of its lane has come back
                state.queue.put_retries([part])
                continue
            if kind.is_last and self._is_left_to_others(member, kind, due_at, is_idle=False):
                member.health.risked_attempts += 1
            state.queue.hold(member, part)
            taken += as_deliveries(part)
            bytes_max -= decoded_size(taken[-1].run)
        return taken

    def _next_for(self, member: Member, *, is_idle: bool) -> tuple[RetryKind, QueuedRetry] | None:
        for is_last in (True, False):
            heads = self._state.retries.heads(is_last=is_last)
            if member.health.is_failing:  # it makes no difference to such a member where a message has failed
                heads = islice(heads, 1)
            for kind, retry in heads:
                if not self._is_left_to_others(member, kind, retry.due_at, is_idle=is_idle):
                    return kind, retry
        return None

    def _is_left_to_others(self, member: Member, kind: RetryKind, due_at: float, *, is_idle: bool) -> bool:
        avoided = kind.failed_at
        if member.health.is_failing:
            avoided = frozenset()
        preferred = (other for other in self._healthy() if other.id not in avoided)
        if member.health.is_failing or member.id in avoided:
            if self._state.healthy_free_slots(without=avoided):
                return True
        elif member.health.is_reliable:
            return False
        else:
            preferred = (other for other in preferred if other.health.is_reliable)
        if kind.is_last:
            if not member.health.may_be_broken or (is_idle and self._may_have_recovered(member, due_at)):
                return False
            return any(max(other.started_at, due_at) > self._now - LAST_ATTEMPT_S for other in preferred)
        if member.health.precedence is Precedence.FAILING:
            return any(other.health.is_reliable and other.started_at > self._now - RETRY_S for other in preferred)
        return False

    def _may_have_recovered(self, member: Member, due_at: float) -> bool:
        risked = member.health.risked_attempts
        if not risked and member.health.failed_ns < self._recovered_ns:
            return True
        since_failure_s = (self._wall_ns - member.health.failed_ns) / 1e9
        return min(since_failure_s, self._now - due_at) >= LAST_ATTEMPT_S * math.pow(RISK_BACKOFF, risked)

    @property
    def awaits_healthy_for_all(self) -> bool:
        """Whether rule 2 keeps first attempts from failing members, because they are the last ones too."""
        if self._state.group.settings.max_deliver != 1:
            return False
        return any(other.started_at > self._now - LAST_ATTEMPT_S for other in self._healthy())

    def _healthy(self) -> Iterator[Member]:
        """A silent member counts too, because its handler may only be blocking its event loop."""
        state = self._state
        if self._has_fetchers and not state.fetchers.health.is_failing:
            yield state.fetchers
        for member in state.roster.healthy:
            if not member.fetches:
                yield member
