"""Counts the forwarded batches that the leader may hold back for their conditions. No I/O.

Only a limited number of batches may be unanswered on the shared connection. A verdict can take seconds, so without a
share one user could take all those places, and stop every other client of this process.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from lanyinglog.errors import Busy
from lanyinglog.format.batch import BatchView
from lanyinglog.format.owners import SharedLimit, add_held


@dataclass(slots=True)
class _Producer:
    owner: str
    batches: int = 0


class ConditionalBatches:
    """Users' unanswered batches with conditions, and the later ones of their producers, which wait behind them."""

    def __init__(self, unanswered_max: int) -> None:
        self._limit = SharedLimit(unanswered_max, "batches that one process may forward at a time")
        self.producers: dict[bytes, _Producer] = {}
        self._held: Counter[str] = Counter()
        self._count = 0

    def add(self, batch: BatchView) -> None:
        """Counts ``batch`` as unanswered for its producer and user. Raises `Busy` if the user has its share."""
        producer = self.producers.get(batch.producer) or _Producer(batch.owner)
        if why := self._limit.refusal(held=self._held[producer.owner], used=self._count, more=1):
            raise Busy(why)
        self.producers[batch.producer] = producer
        self._change(producer, 1)

    def remove(self, producer_id: bytes) -> None:
        producer = self.producers[producer_id]
        self._change(producer, -1)
        if not producer.batches:
            del self.producers[producer_id]

    def _change(self, producer: _Producer, batches: int) -> None:
        producer.batches += batches
        self._count += batches
        add_held(self._held, producer.owner, batches)
