"""Stores the leader's own deletions, which are of copies. They are messages like a client's, so edges learn of them."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter

import trio

from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.deletions import DELETIONS_MAX, MessageRef
from lanyinglog.format.topics import DELETED_PREFIX
from lanyinglog.log.proposer import LogProposer
from lanyinglog.machine.commands import KIND_BATCH


class DeletionWriter:
    def __init__(self, proposer: LogProposer) -> None:
        self._proposer = proposer
        self._writing = trio.Lock()
        self._producer = b""
        self._number = 0  # of the producer's last batch, or 0 if a new producer is needed

    async def delete(self, targets: Sequence[MessageRef]) -> None:
        """Deletes ``targets``, whose topics the caller has read. Raises as `LogProposer.commit` does."""
        for start in range(0, len(targets), DELETIONS_MAX):
            async with self._writing:
                await self._store(sorted(targets[start : start + DELETIONS_MAX]))

    async def _store(self, targets: Sequence[MessageRef]) -> None:
        runs = [
            encode_in_parts(DELETED_PREFIX + topic, [b"%d" % target.seq for target in of_topic])
            for topic, of_topic in groupby(targets, attrgetter("topic"))
        ]
        if not self._number:
            self._producer = secrets.token_bytes(16)
        # After a failure nobody knows whether the number is used up.
        number, self._number = self._number + 1, 0
        await self._proposer.commit(KIND_BATCH, encode_batch(self._producer, number, runs), messages=len(targets))
        self._number = number
