"""Commits a worker's transaction, which acknowledges messages of its group and stores their results atomically."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from lanyinglog.errors import (
    LanyingError,
    Lost,
    OutcomeUnknown,
)
from lanyinglog.format.batch import BatchView
from lanyinglog.format.results import Stored
from lanyinglog.groups.group import ActiveGroup
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.conditions.gate import ConditionalTicket
from lanyinglog.log.proposer import LogProposer
from lanyinglog.machine.commands import KIND_TRANSACTION, join_transaction
from lanyinglog.machine.transaction import Preconditions


async def commit_transaction(
    proposer: LogProposer,
    active: ActiveGroup,
    seqs: Sequence[int],
    batch: BatchView,
    end: Callable[[Collection[int]], None],
) -> Stored:
    """Stores ``batch`` and settles the group's messages ``seqs`` in one entry.

    It calls ``end`` with those of ``seqs`` that are settled, as soon as the outcome is known.
    """
    dispatcher = active.dispatcher
    preconditions = Preconditions([(dispatcher.name, dispatcher.group.revision, seq) for seq in seqs])

    def settled() -> Collection[int]:
        if isinstance(ticket.result, Lost):  # one settled message refuses it, and the others are still to be done
            return {seq for seq in seqs if not dispatcher.group.is_open(seq)}
        # An entry that timed out is still applied, unless the term ends.
        if isinstance(ticket.result, OutcomeUnknown):
            is_stored = not (isinstance(ticket, ConditionalTicket) and ticket.is_refusal)
        else:
            is_stored = isinstance(ticket.result, Stored)
        if is_stored:
            return set(seqs)
        return ()

    try:
        if proposer.must_wait(batch):
            ticket: Ticket = proposer.transact_if(preconditions, batch)
        else:
            body = join_transaction(preconditions.encode(), batch.encoded)
            ticket = proposer.command(KIND_TRANSACTION, body, messages=batch.count)
    except LanyingError:
        end(())
        raise
    ticket.notify(lambda: end(settled()))  # the callback runs even if the worker has disconnected
    return await ticket.wait()
