"""Producers for batches that must not wait behind other batches of the same client."""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Awaitable, Callable

from lanyinglog.errors import BatchOutOfOrder, Conflict, ProducerUnknown, UnverifiableCondition
from lanyinglog.format.results import Stored

SendAs = Callable[[bytes, int], Awaitable[Stored]]
"""Stores a batch under a producer and a number."""


class ProducerPool:
    """Idle producers with their next numbers. A new one for each batch would push others out of the log's table.

    A producer counts against the owner of its first batch, who can make the log forget it. So those are kept apart.
    """

    def __init__(self) -> None:
        self._idle = defaultdict[tuple[str, bool], list[tuple[bytes, int]]](list)

    def take(self, log: str, *, is_owned: bool = False) -> tuple[bytes, int]:
        """A producer that nobody else uses until `give_back`, and the number of its next batch."""
        idle = self._idle[log, is_owned]
        if idle:
            return idle.pop()
        return secrets.token_bytes(16), 1

    def give_back(self, log: str, producer: bytes, used_number: int, *, is_owned: bool = False) -> None:
        self._idle[log, is_owned].append((producer, used_number + 1))

    def clear(self, log: str, *, is_owned: bool) -> None:
        self._idle[log, is_owned].clear()

    async def store(self, log: str, send: SendAs, *, is_owned: bool = False) -> Stored:
        """Stores a batch by calling ``send`` with an idle producer and its next number.

        The batch has that producer to itself, so no other request waits for the verdict on its conditions.
        """
        while True:
            producer, number = self.take(log, is_owned=is_owned)
            try:
                stored = await send(producer, number)
            except (ProducerUnknown, BatchOutOfOrder):  # it has expired, or the log was restored
                if number == 1:
                    raise
                self.clear(log, is_owned=is_owned)
            except (Conflict, UnverifiableCondition):  # a refusal takes a batch number as an ack does
                self.give_back(log, producer, number, is_owned=is_owned)
                raise
            else:
                self.give_back(log, producer, number, is_owned=is_owned)
                return stored
