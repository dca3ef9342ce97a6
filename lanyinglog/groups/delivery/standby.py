"""Chooses the active worker of an exclusive group. All its other workers are standbys, and get no messages. No I/O.

1. The active worker stays until it has left the group, has missed an ack timeout, or is silent and holds no message. So
   a reconnect changes nothing, and neither does a handler that blocks its event loop within the ack timeout.
2. The responsive worker that has joined first then takes over. Without one, the active worker stays.
3. The log records the active worker. A new leader waits for it as long as for the claims of messages.

Connectionless workers are no standbys: they get the next message whenever no other worker holds one.

This only decides who gets messages. `keyed_queue` keeps two workers from holding messages at once.
"""

from __future__ import annotations

from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.state import DeliveryState


class Standbys:
    """Promotes the standbys of one group. Until ``claims_until``, the recorded active worker may still join."""

    def __init__(self, state: DeliveryState, claims_until: float) -> None:
        self._state = state
        self._awaited_until = claims_until

    def add(self, member: Member) -> None:
        """Makes a new ``member`` of an exclusive group a standby, unless the log has it as the active worker."""
        if member.id == self._state.active:
            self._awaited_until = 0.0
        elif self._state.is_exclusive:
            member.set_standby(True)

    def promote(self, now: float) -> None:
        """Replaces the active worker if it is gone. Call it whenever a member has joined, left or fallen silent."""
        state = self._state
        if not state.is_exclusive:
            return
        active = state.members.get(state.active)
        if active is None:
            if state.active and now < self._awaited_until:
                return
        elif not _has_failed(active):
            return
        standbys = (member for member in state.members.values() if member.is_standby and member.is_responsive)
        successor = next(standbys, None)
        if successor is not None:
            self._activate(successor.id)
            successor.set_standby(False)
            if active is not None:
                active.set_standby(True)
        elif active is None and state.active:
            self._activate("")  # or the next leader would wait for a worker that has left

    def _activate(self, id: str) -> None:
        self._state.active = id
        self._awaited_until = 0.0
        self._state.acks.open.is_awaited = True


def _has_failed(active: Member) -> bool:
    if active.is_evicted:
        # Its handler may hang. If it stayed active, it would prefetch the retry, and keep that for ever.
        return True
    return active.is_silent and not active.held and not active.lent
