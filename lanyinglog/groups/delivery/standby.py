"""Chooses the active worker of an exclusive group. All its other workers are standbys, and get no messages. No I/O.

1. The active worker stays until it has left the group, has missed an ack timeout, or is silent or has stopped and holds
   no message. So a reconnect changes nothing, and neither does a handler that blocks its event loop within the ack
   timeout.
2. A responsive standby that has not stopped then takes over: the first that waits for a job, or else the first to have
   joined. Without one, the active worker stays.
3. An active worker is *stalled* while it runs no job, and starts none although one is due. After an ack timeout of
   that, it yields to a standby that waits for a job, and `reclaiming` asks for what it has prefetched. Yielding to any
   standby could pass the group back and forth between two that hang.
4. The log records the active worker. A new leader waits for it as long as for the claims of messages.

Connectionless workers are no standbys: they get the next message whenever no other worker holds one.

This only decides who gets messages. `keyed_queue` keeps two workers from holding messages at once.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.state import DeliveryState


class Standbys:
    """Promotes the standbys of one group. Until ``claims_until``, the recorded active worker may still join."""

    def __init__(self, state: DeliveryState, claims_until: float) -> None:
        self._state = state
        self._awaited_until = claims_until
        self._stalled_since = math.inf

    def add(self, member: Member) -> None:
        """Makes a new ``member`` of an exclusive group a standby, unless the log has it as the active worker."""
        if member.id == self._state.active:
            self._awaited_until = 0.0
        elif self._state.is_exclusive:
            member.set_standby(True)

    def is_due_after_want(self, member: Member) -> bool:
        """Whether the demand that ``member`` has just reported may change the active worker."""
        return self._state.is_exclusive and (member.is_standby or member.has_stopped)

    def promote(self, now: float) -> None:
        """Replaces the active worker if it is gone, or takes no more jobs. Call it whenever a member has changed."""
        state = self._state
        if not state.is_exclusive:
            return
        active = state.members.get(state.active)
        self._time_stall(active, now)
        if active is None:
            if state.active and now < self._awaited_until:
                return
            successor = self._successor()
        elif _is_out(active):
            successor = self._successor()
        elif self.stalled_s(now) >= state.group.settings.ack_timeout_s:
            successor = self._waiting_standby()
        else:
            return
        if successor is not None:
            self._activate(successor.id)
            successor.set_standby(False)
            if active is not None:
                active.set_standby(True)
        elif active is None and state.active:
            self._activate("")  # or the next leader would wait for a worker that has left

    def stalled_s(self, now: float) -> float:
        """For how long the active worker has run no job, and has started none although one was due."""
        return max(0.0, now - self._stalled_since)

    def _time_stall(self, active: Member | None, now: float) -> None:
        if active is None or not self._leaves_job_waiting(active):
            self._stalled_since = math.inf
        elif self._stalled_since == math.inf or active.begun_at >= self._stalled_since:
            self._stalled_since = now  # a quick job may start and end between two calls

    def _leaves_job_waiting(self, active: Member) -> bool:
        """Whether ``active`` runs no job, although it has prefetched one or could be sent one."""
        if active.busy_slots or not self._state.group.is_delivering:
            return False
        if active.held:
            return True
        return self._state.ready > 0 and not active.free_slots  # if it asks for a job, the delay is the leader's

    def _candidates(self) -> Iterator[Member]:
        """The standbys that could take over, in the order in which they have joined."""
        for member in self._state.members.values():
            if member.is_standby and member.is_responsive and not member.has_stopped:
                yield member

    def _waiting_standby(self) -> Member | None:
        return next((member for member in self._candidates() if member.free_slots), None)

    def _successor(self) -> Member | None:
        return self._waiting_standby() or next(self._candidates(), None)

    def _activate(self, id: str) -> None:
        self._state.active = id
        self._stalled_since = math.inf
        self._awaited_until = 0.0
        self._state.acks.open.is_awaited = True


def _is_out(active: Member) -> bool:
    """Whether any standby may replace the worker ``active`` at once (rule 1)."""
    if active.is_evicted:
        # Its handler may hang. If it stayed active, it would prefetch the retry, and keep that for ever.
        return True
    return (active.is_silent or active.has_stopped) and not active.held and not active.lent
