"""Makes an outcome count once, and only for the delivery that it is about.

A worker's outcome names a message and not a delivery, and a worker may resend it until it is confirmed. So the
leader keeps deliveries apart by four rules, which need nothing from the worker:

1. A worker from which the leader has taken a message must join again, and learns there what it has lost. Until then
   it gets no message, and its outcomes are ignored (`member_states`).
2. A worker that has failed or released a message gets no message until it has been sent the confirmation. So a worker
   that has a redelivery no longer resends the earlier outcome.
3. A worker resends its failures after a join, and before its first `Begin`. A failure in that time does not count if
   the message has failed before, and the leader does not know of an attempt since. The worst result is one attempt more
   than ``max_deliver``, and never one fewer.
4. An outcome for a message that a transaction is about to settle waits for that transaction, and so does its
   confirmation. It applies only if the transaction fails.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from lanyinglog.format.ranges import Range, RangeSet
from lanyinglog.wire.groups import AckKind, AckRange

_RETURNING = (AckKind.FAIL, AckKind.RELEASE)


@dataclass(slots=True)
class Fence:
    """The state of rules 2 to 4 for one member, since it last joined."""

    awaited: int = 0
    """Rule 2: the number of the `Settle` that has to be confirmed first, or 0."""
    lost: RangeSet = field(default_factory=RangeSet)
    """For the next confirmation: messages that it named without holding them."""
    may_repeat: set[int] = field(default_factory=set)
    """Rule 3: the messages whose failure may be one that is already counted."""
    deferred: dict[int, AckRange] = field(default_factory=dict)
    """Rule 4: the outcomes that wait, by seq."""

    def received(self, number: int, acks: Iterable[AckRange], lost: Iterable[Range]) -> None:
        for start, stop in lost:
            self.lost.add(start, stop)
        # A report of lost messages would also hit their redelivery.
        if self.lost or any(ack.kind in _RETURNING for ack in acks):
            self.awaited = number

    def confirmed(self, number: int) -> RangeSet:
        """Notes that the `Settle` frames up to ``number`` are being confirmed, and returns what to report as lost."""
        lost, self.lost = self.lost, RangeSet()
        if number >= self.awaited:
            self.awaited = 0
        return lost
