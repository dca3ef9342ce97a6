"""A worker's open transactions: what to send next, and what each reply means for them. No I/O.

If more wait than may be sent, they leave as one joint transaction (`producer.joint`). After a lost connection they may
be joined differently. That is safe because a job is settled only once, and because the leader ignores a worker's old
connection and answers `Busy` for a job whose earlier transaction is undecided.

Each transaction names itself by an `Attempt`, so that `commit_inquiry` can ask for it. Its id is used again, because
the log has a row for each id, but only once its outcome is known.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from lanyinglog.client.producer import joint
from lanyinglog.client.producer.acks import stored_part
from lanyinglog.client.transaction import PendingTransaction
from lanyinglog.errors import (
    BadBatch,
    BadRequest,
    Conflict,
    LanyingError,
    Lost,
    Outcome,
    UnsupportedVersion,
    UnverifiableCondition,
)
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.conditions import Attempt
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Stored
from lanyinglog.wire.groups import SETTLED_AT_ONCE_MAX, Transact

REFUSALS_MAX = 3
"""Retries of a transaction rejected with `BadBatch`, since the network may have corrupted it."""
REQUESTS_MAX = 4
"""The most `Transact` frames that one worker has in flight."""


class TransactionQueue:
    def __init__(self) -> None:
        self._open: dict[PendingTransaction, int | None] = {}  # the request id of each, or None if unsent
        self._sent: dict[int, Sequence[PendingTransaction]] = {}  # by request id, even if their callers have left
        self._joiner = joint.Joiner()
        self._attempts: dict[int, Attempt] = {}  # by request id, those of `_sent`
        self._free_attempts: list[Attempt] = []  # the ids that are free for reuse, with their last numbers

    def new_attempt(self) -> Attempt:
        if not self._free_attempts:
            return Attempt(os.urandom(16), 1)
        last = self._free_attempts.pop()
        return Attempt(last.id, last.number + 1)

    def add(self, txn: PendingTransaction) -> None:
        self._open[txn] = None

    def discard(self, txn: PendingTransaction) -> None:
        """Notes that the caller of ``txn`` has left, so that it is not sent again."""
        self._open.pop(txn, None)
        if not txn.undecided:
            self._free_attempts.append(txn.attempt)

    @property
    def unconfirmed_bytes(self) -> int:
        return sum(len(txn.batch) for sent in self._sent.values() for txn in sent)

    def connection_lost(self) -> None:
        self._open = dict.fromkeys(self._open)
        self._sent.clear()
        self._attempts.clear()

    def joined(self, lost: RangeSet, *, offers_joint: bool) -> None:
        """Notes that the worker has joined its group."""
        self._joiner.is_offered = offers_joint
        for txn in self._open:
            # A transaction with a lost seq is not sent again: in a restored log, another message may have that seq.
            seqs = [seq for seq in txn.seqs if seq in lost]
            if seqs:
                txn.end(Lost(f"message {seqs[0]} is no longer assigned to this worker"))

    def take(self, *, expects_more: bool = False) -> Sequence[PendingTransaction]:
        """The transactions for the next `frame`, if any. With ``expects_more`` they may wait to be joined."""
        if not self._open or (expects_more and self._sent and self._joiner.is_on):
            return ()
        waiting = self._waiting()
        free = REQUESTS_MAX - len(set(self._open.values()) - {None})
        if free <= 0:
            return ()
        taken = waiting[:1]
        if len(waiting) > free:
            seqs = len(waiting[0].seqs)
            for txn in waiting[1 : self._joiner.count_joinable(txn.part for txn in waiting)]:
                seqs += len(txn.seqs)
                # Conditions may have to wait for a row, and must not hold up a transaction that has none.
                is_alike = bool(txn.part.conditions) == bool(waiting[0].part.conditions)
                if seqs > SETTLED_AT_ONCE_MAX or not is_alike:
                    break
                taken.append(txn)
        return taken

    def _waiting(self) -> list[PendingTransaction]:
        """Ends the unsent transactions that can't be sent, and returns the others."""
        waiting = []
        for txn, request in self._open.items():
            if request is not None or txn.result is not None:
                continue
            if txn.is_lost:
                txn.end(Lost("a job of the transaction is no longer assigned to this worker"))
            else:
                waiting.append(txn)
        return waiting

    def frame(self, taken: Sequence[PendingTransaction], *, work: int, request: int) -> Transact:
        """Returns the `Transact` frame for ``taken``, and notes that they are sent as ``request``. ``work`` is the
        request by which the worker has joined.
        """
        attempt = taken[0].attempt
        if len(taken) > 1:  # the log repeats the refusal of an attempt, so a joint one must not use that of a part
            attempt = self.new_attempt()
        self._sent[request], self._attempts[request] = taken, attempt
        offset = 0
        for txn in taken:
            self._open[txn] = request
            txn.undecided.append((attempt, offset))
            offset += txn.messages
        if len(taken) == 1:
            return Transact(work, taken[0].seqs, taken[0].batch)
        conditions = joint.conditions_of([txn.part for txn in taken], attempt)
        runs = [run for txn in taken for run in txn.part.runs]
        seqs = tuple(seq for txn in taken for seq in txn.seqs)
        return Transact(work, seqs, encode_batch(attempt.id, attempt.number, runs, conditions=conditions))

    def _take_sent(self, request: int, *, is_decided: bool) -> Sequence[PendingTransaction]:
        """Forgets ``request``, which has got its reply, and returns its transactions."""
        sent = self._sent.pop(request, ())
        attempt = self._attempts.pop(request, None)
        if attempt is not None and is_decided:
            for txn in sent:
                txn.undecided.pop()  # a transaction is in one request at a time, so this was its last
            if len(sent) > 1:
                self._free_attempts.append(attempt)
        return sent

    def acked(self, request: int, stored: Stored) -> None:
        sent = self._take_sent(request, is_decided=True)
        self._joiner.note_stored(len(sent))
        if len(sent) == 1:
            sent[0].end(stored)
            return
        at = 0
        for txn in sent:
            txn.end(stored_part(stored, at, txn.messages))
            at += txn.messages

    def failed(self, request: int, error: LanyingError) -> bool:
        """Handles ``error`` as the reply to ``request``: ends its transactions, or queues them again.

        Returns whether to go on sending at once. After a transient error, the retry waits for another occasion.
        """
        sent = self._take_sent(request, is_decided=error.outcome is Outcome.DEFINITE)
        if not sent:
            return False
        for txn in sent:
            if txn in self._open:
                self._open[txn] = None
        if len(sent) > 1:
            self._joiner.separate([txn.part for txn in sent], error)
            return True
        (txn,) = sent
        txn.part.goes_alone = True
        if isinstance(error, BadBatch) and txn.refusals < REFUSALS_MAX:
            txn.refusals += 1  # the batch was intact when it was sent
            return True
        if isinstance(error, Lost | BadRequest | Conflict | UnverifiableCondition | UnsupportedVersion):
            self._joiner.note_refused()
            txn.end(error)
            return True
        return False
