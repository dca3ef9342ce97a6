"""Commits a worker's transaction, which acknowledges messages of its group and stores their results atomically."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from hashlib import sha256

from msgspec import structs

from lanyinglog.errors import (
    LanyingError,
    Lost,
    Outcome,
    OutcomeUnknown,
)
from lanyinglog.format import codec
from lanyinglog.format.batch import BatchView, encode_batch
from lanyinglog.format.conditions import Attempt
from lanyinglog.format.results import Stored
from lanyinglog.groups.group import ActiveGroup
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.conditions.gate import ConditionalTicket
from lanyinglog.log.proposer import LogProposer
from lanyinglog.machine.receipts import Receipts
from lanyinglog.machine.transaction import Preconditions
from lanyinglog.wire.fetch import Finished


def attempt_of_fetched(group: str, acks: Sequence[Finished]) -> Attempt:
    """The name of a connectionless worker's transaction. Only that worker has these deliveries, and it can commit them
    only once.
    """
    deliveries = sorted((ack.seq, ack.mark) for ack in acks)
    return Attempt(sha256(codec.pack([group, deliveries])).digest()[:16], 1)


def named_by(attempt: Attempt, batch: BatchView) -> BatchView:
    """``batch`` with ``attempt`` as its producer id and number, under which its transaction gets a receipt."""
    runs = [batch.encoded[run.start : run.stop] for run in batch.runs]
    encoded = encode_batch(attempt.id, attempt.number, runs, conditions=batch.conditions, owner=batch.sender)
    return structs.replace(batch, producer=attempt.id, number=attempt.number, encoded=encoded)


def already_settled(receipts: Receipts, attempt: Attempt, seq: int) -> Lost:
    """The error for a transaction that has no receipt, although its message ``seq`` is settled."""
    if receipts.is_uncommitted(attempt, seq):
        return Lost(f"message {seq} was settled without this transaction, so nothing was published")
    lost = Lost(f"message {seq} is already settled, and the log no longer knows whether this transaction did that")
    lost.outcome = Outcome.UNKNOWN
    return lost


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
            ticket = proposer.transact(preconditions, batch)
    except LanyingError:
        end(())
        raise
    ticket.notify(lambda: end(settled()))  # the callback runs even if the worker has disconnected
    stored = await ticket.wait()
    await proposer.wait_swept(batch)
    return stored
