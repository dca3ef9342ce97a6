"""The receipts of workers' transactions, by which a worker that got no reply learns whether its own was committed.

A settled job does not show that, because another worker may have settled it. So a transaction names itself by an
`Attempt`, in the producer id and the number of its batch. The log keeps the newest receipt of each id. A worker uses an
id again, with the next number, once it knows the outcome, so it needs only a few receipts.

Invariants

1. Every committed transaction that names itself, and whose messages come after `Receipts.complete_after`, has a
   receipt, or its id has one with a higher number.
2. An attempt that was aborted is never committed. So "not committed" is a final answer.
3. There are at most `RECEIPTS_MAX` receipts. The one that was written longest ago is dropped first.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.conditions import Attempt
from lanyinglog.format.levels import RECEIPTS_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine.state_part import ApplyContext

RECEIPTS_MAX = 32_768
"""About 12 MB. Only transactions over HTTP get near this, because each of them has an id of its own."""
_UNNAMED = bytes(16)
_COMPLETE_AFTER = b""
"""The key of the row of `Receipts.complete_after`. No id is empty."""


class _Receipt(NamedTuple):
    """The outcome of the attempt ``number``. An aborted one has no ``messages``. ``turn`` rises with each receipt."""

    turn: int
    number: int
    first_seq: int
    messages: int
    timestamp: int


def encode_abort(attempt: Attempt, job_seq: int) -> bytes:
    """The body of the command that aborts ``attempt``, a transaction that would settle the message ``job_seq``."""
    return codec.pack([*attempt, job_seq])


class Receipts:
    def __init__(self) -> None:
        self._receipts: OrderedDict[bytes, _Receipt] = OrderedDict()  # by id, oldest first
        self._turn = 0
        self._changed: set[bytes] = set()
        self.complete_after = 0
        """Transactions whose messages begin at or before this seq may have no receipt."""

    # --------------------------------------------------------------------------------------------------- questions
    def stored(self, attempt: Attempt) -> Stored | None:
        """What ``attempt`` has stored, if it has a receipt for that."""
        receipt = self._receipts.get(attempt.id)
        if receipt is None or receipt.number != attempt.number or not receipt.messages:
            return None
        return Stored(receipt.first_seq, receipt.messages, receipt.timestamp, duplicate=True)

    def is_aborted(self, attempt: Attempt) -> bool:
        receipt = self._receipts.get(attempt.id)
        return receipt is not None and receipt.number == attempt.number and not receipt.messages

    def is_uncommitted(self, attempt: Attempt, job_seq: int) -> bool:
        """Whether ``attempt``, which would settle the message ``job_seq``, is certainly not committed so far."""
        receipt = self._receipts.get(attempt.id)
        if receipt is None:
            return job_seq >= self.complete_after  # a transaction's messages come after its jobs
        return receipt.number < attempt.number or self.is_aborted(attempt)

    # ---------------------------------------------------------------------------------------------------- commands
    def note_commit(self, attempt: Attempt, stored: Stored, level: int) -> None:
        """Gives a transaction that was just committed its receipt, unless it does not name itself."""
        if level >= RECEIPTS_SINCE and attempt.id != _UNNAMED:
            self._put(attempt, stored)

    def abort(self, body: bytes, at: ApplyContext) -> None:
        """Applies a command of `encode_abort`. It changes nothing if the attempt is, or may be, committed."""
        try:
            id, number, job_seq = codec.unpack(body)
        except (ProtocolError, TypeError, ValueError) as error:
            raise BadRequest(f"malformed abort of a transaction: {error}") from error
        has_id = type(id) is bytes and len(id) == len(_UNNAMED) and id != _UNNAMED
        if not has_id or type(number) is not int or type(job_seq) is not int:
            raise BadRequest("a transaction has a random id of 16 bytes, a number, and the seq of a job")
        attempt = Attempt(id, number)
        if self.is_uncommitted(attempt, job_seq):
            self._put(attempt, Stored(0, 0, 0))

    def note_incomplete(self, seq: int) -> None:
        """Records that transactions whose messages begin at or before ``seq`` may have no receipt."""
        if seq > self.complete_after:
            self.complete_after = seq
            self._changed.add(_COMPLETE_AFTER)

    def _put(self, attempt: Attempt, stored: Stored) -> None:
        self._turn += 1
        receipts = self._receipts
        receipts[attempt.id] = _Receipt(self._turn, attempt.number, stored.first_seq, stored.count, stored.timestamp)
        receipts.move_to_end(attempt.id)
        self._changed.add(attempt.id)
        if len(receipts) > RECEIPTS_MAX:
            id, oldest = receipts.popitem(last=False)
            self._changed.add(id)
            self.note_incomplete(oldest.first_seq)

    # -------------------------------------------------------------------------------------------------- checkpoint
    @property
    def changed(self) -> Collection[bytes]:
        """The keys of the rows that have changed since the last `take_changes`."""
        return self._changed

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        """Returns the rows that have changed since the last call, and forgets the changes (`Part`)."""
        rows = {key: self._row(key) for key in sorted(self._changed)}
        self._changed.clear()
        return rows

    def _row(self, key: bytes) -> bytes | None:
        if key == _COMPLETE_AFTER:
            return codec.pack(self.complete_after)
        if key not in self._receipts:
            return None
        return codec.pack(self._receipts[key])

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        if _COMPLETE_AFTER in rows:
            self.complete_after = codec.unpack(rows[_COMPLETE_AFTER])
        found = [(_Receipt(*codec.unpack(row)), id) for id, row in rows.items() if id != _COMPLETE_AFTER]
        self._receipts = OrderedDict((id, receipt) for receipt, id in sorted(found))
        self._turn = max((receipt.turn for receipt, _ in found), default=0)
