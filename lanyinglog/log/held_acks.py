"""Holds back the acknowledgement of a deletion for a moment, until the leader has deleted its copies too.

The copies go in any case (`groups.copies.sweeper`). The wait only spares the caller from seeing one after its call has
returned. Later batches of the same producer wait behind it, because a client counts on the order of their results.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import BatchView
from lanyinglog.format.deletions import has_deletions
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.conditions.gate import ConditionalTicket
from lanyinglog.log.driver import Driver


class HeldAcks:
    """Runs its tasks in ``nursery``. ``wait_swept`` returns when the deletions so far are swept, or after a moment."""

    def __init__(self, driver: Driver, nursery: trio.Nursery, wait_swept: Callable[[], Awaitable[None]]) -> None:
        self._driver = driver
        self._nursery = nursery
        self.wait_swept = wait_swept
        self._newest: dict[bytes, Ticket] = {}  # by producer

    def ticket_for(self, batch: BatchView, ticket: Ticket) -> Ticket:
        """The ticket for the sender of ``batch``. For most batches that is their own ``ticket``."""
        deletes = has_deletions(batch)
        if not deletes and batch.producer not in self._newest:
            return ticket
        held = self._driver.core.batcher.new_ticket(ConditionalTicket, trio.current_time())
        held.check, held.is_refusal = None, False
        previous = self._newest.get(batch.producer)
        self._newest[batch.producer] = held
        self._nursery.start_soon(self._settle, batch.producer, ticket, held, previous, deletes)
        return held

    async def _settle(
        self, producer: bytes, ticket: Ticket, held: Ticket, previous: Ticket | None, deletes: bool
    ) -> None:
        with suppress(LanyingError):
            await ticket.wait()
            if deletes:
                await self.wait_swept()
        if previous is not None:
            with suppress(LanyingError):
                await previous.wait()
        if self._newest[producer] is held:
            del self._newest[producer]
        assert ticket.result is not None
        held.settle(ticket.result)
        self._driver.wake()  # only a step calls the callbacks of tickets
