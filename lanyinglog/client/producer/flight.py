"""A *flight*: a numbered batch of a producer that has no outcome yet. `sequencer` moves it between its states. No I/O.

| state | next state | when |
|---|---|---|
| ready | sent | the window has room |
| sent | done | it is acknowledged, or its conditions refuse it |
| sent | ready | the connection is lost, the node is busy or no leader, or a joint flight is reduced |
| sent | held | the node lacks the batch before it |
| sent | refused | the node answers with any other error |
| held | sent | the batch before it is settled, or was sent again |
| held | ready | the connection is lost |
| refused | done | all flights before it are settled. The producer then takes a new id |

A flight is also done when its batches wait for a new number, or the producer gives up. Joint flights add two rules:

- If many batches wait behind a conditional one, they share its number as one *joint* flight (`joint`). If that
  is refused, they wait again. So nothing is sent behind a joint flight, because it would overtake them.
- A joint flight that is rejected after a lost reply may be stored, or one part may be invalid. So its number is sent
  once more with only its first part. The log acknowledges either the whole or that part, which the count tells apart.
  If every attempt of that part is rejected too, the next part takes its place.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Generic, Protocol, TypeVar

from lanyinglog.client.producer.acks import stored_part
from lanyinglog.errors import (
    ContinuityError,
    LanyingError,
)
from lanyinglog.format.batch import RunParts
from lanyinglog.format.results import Stored

Result = Stored | LanyingError


class SealedBatch(Protocol):
    """What the sequencer needs of a batch: its encoded runs and its message count."""

    @property
    def runs(self) -> Sequence[bytes | RunParts]: ...
    @property
    def count(self) -> int: ...


B = TypeVar("B", bound=SealedBatch)


class FlightState(Enum):
    READY = "to be sent"
    SENT = "waiting for its answer"
    HELD = "answered out of order: to be sent after the one before it"
    REFUSED = "answered with an error that repetition can't cure"
    DONE = "settled; stays in the window until all before it are settled"


@dataclass(slots=True)
class _Reduction:
    """The state of a joint flight that is sent with one part only: the first of those that have not been rejected."""

    rejections: list[LanyingError] = field(default_factory=list)
    tainted: bool = False
    """Whether the log may have that part alone. An acknowledgement would then not tell it from the next."""


@dataclass(slots=True, eq=False)
class InflightBatch(Generic[B]):
    """A numbered batch, called a *flight* in this package. ``encoded`` is its wire form."""

    batches: Sequence[B]
    """The batches that it carries. Only a joint flight has more than one."""
    count: int
    """The number of messages."""
    number: int
    encoded: bytes
    state: FlightState = FlightState.READY
    tainted: bool = False
    """Whether an attempt has ended with an unknown outcome, so that the log may have the batch."""
    sent_at: int = 0
    """The sequencer's count of sends when this flight was last sent."""
    held_at: int = 0
    """The sequencer's count of sends when this flight was answered with "out of order"."""
    was_head: bool = False
    """Whether this flight was the first unsettled one when it was last sent."""
    error: LanyingError | None = None
    """The error with which a node has refused this flight."""
    reduction: _Reduction | None = None

    def taint(self) -> None:
        """Records that an attempt has ended without a reply, so that the log may have the batch."""
        self.tainted = True
        if self.reduction is not None:
            self.reduction.tainted = True

    @property
    def batch(self) -> B:
        """The first of `batches`."""
        return self.batches[0]

    @property
    def is_joint(self) -> bool:
        return len(self.batches) > 1

    def may_be_reduced(self, parts_max: int) -> bool:
        """Whether a rejection of this flight is followed by an attempt with a single part.

        Each part that is tried costs a round trip, so ``parts_max`` limits them.
        """
        if self.reduction is None:
            return self.is_joint and self.tainted
        parts_tried = len(self.reduction.rejections) + 1
        return not self.reduction.tainted and parts_tried < parts_max

    @property
    def may_be_stored(self) -> bool:
        return self.tainted or self.state is FlightState.SENT

    def next_part(self, rejection: LanyingError) -> B:
        """Records the ``rejection`` of this joint flight or of its last part, and returns the part to try alone."""
        if self.reduction is None:
            self.reduction = _Reduction()
        else:
            self.reduction.rejections.append(rejection)
        return self.batches[len(self.reduction.rejections)]

    def results_of(self, ack: Stored) -> list[Result]:
        """The result of each batch, given the flight's ``ack``. If one part was stored alone, later ones have none."""
        reduction = self.reduction
        if reduction is not None and ack.count == self.batches[len(reduction.rejections)].count:
            return [*reduction.rejections, ack]
        if ack.count != self.count:
            error = ContinuityError(f"batch {self.number} has {self.count} messages, {ack.count} were acknowledged")
            return [error] * len(self.batches)
        if not self.is_joint:
            return [ack]
        results: list[Result] = []
        offset = 0
        for batch in self.batches:
            results.append(stored_part(ack, offset, batch.count))
            offset += batch.count
        return results
