"""The operation (`wire.operations`) by which a worker learns the outcome of a transaction whose reply was lost."""

from __future__ import annotations

from typing import Any

from lanyinglog.errors import BadRequest
from lanyinglog.format.conditions import Attempt
from lanyinglog.format.levels import RECEIPTS_SINCE
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.log.service import LogService
from lanyinglog.machine.commands import KIND_ABORT
from lanyinglog.machine.receipts import encode_abort


class TransactionAdmin:
    def __init__(self, service: LogService, coordinator: GroupCoordinator) -> None:
        self._reader, self._proposer = service.reader, service.proposer
        self._coordinator = coordinator

    async def transaction_resolve(self, group: str, id: str, number: int, seq: int) -> dict[str, Any]:
        """Aborts a transaction of the job ``seq`` unless it is committed, and says which of the two it is.

        The answer is ``unknown`` if the log may have no receipt of it (`machine.receipts`). The ``group`` only
        decides who may ask, and in which log.
        """
        try:
            attempt = Attempt(bytes.fromhex(id), number)
        except ValueError:
            raise BadRequest(f"the id of a transaction has 32 hexadecimal digits, unlike {id!r:.99}") from None
        await self._coordinator.term()  # a new leader first applies what its predecessors have committed
        has_receipts = self._reader.level >= RECEIPTS_SINCE
        if has_receipts and self._reader.receipts.is_uncommitted(attempt, seq):
            # The transaction may still be on its way into the log, so only a later entry can decide.
            await self._proposer.commit(KIND_ABORT, encode_abort(attempt, seq))
        stored = self._reader.receipts.stored(attempt)
        if stored is not None:
            return {"outcome": "committed", "first_seq": stored.first_seq, "timestamp": stored.timestamp}
        if self._reader.receipts.is_aborted(attempt):
            return {"outcome": "aborted", "first_seq": None, "timestamp": None}
        return {"outcome": "unknown", "first_seq": None, "timestamp": None}
