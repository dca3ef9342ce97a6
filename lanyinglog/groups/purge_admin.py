"""The operations (`wire.operations`) that purge topics, and that see to the copies of purged and deleted messages.

``topic_purge`` hides messages (`machine.purge`), settles their jobs, and drops their pending dead letters. It then
deletes their retained MQTT messages, and leaves all other copies to the sweeper (`groups.copies.sweeper`). A retry
finishes what an attempt has left.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import trio

from lanyinglog.format.levels import DELETIONS_SINCE
from lanyinglog.format.routes import MAIN
from lanyinglog.format.topics import check_filter, check_topic
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.copies.mqtt_copies import Original
from lanyinglog.groups.copies.sweeper import Sweeper
from lanyinglog.groups.letter_admin import LetterAdmin
from lanyinglog.log.service import LogService
from lanyinglog.machine.deletions import UnsweptPurge
from lanyinglog.machine.purge import Purged
from lanyinglog.wire.operations import OperationHandler


class PurgeAdmin:
    """Purges topics of one log. ``purge_retained`` runs the operation ``retained_purge`` in ``main``."""

    def __init__(
        self,
        service: LogService,
        coordinator: GroupCoordinator,
        letters: LetterAdmin,
        sweeper: Sweeper,
        purge_retained: OperationHandler,
    ) -> None:
        self._service = service
        self._coordinator = coordinator
        self._letters = letters
        self._sweeper = sweeper
        self._purge_retained = purge_retained

    async def topic_purge(self, filter: str, number: int) -> dict[str, Any]:
        admin, reader = self._service.admin, self._service.reader
        await admin.topic_purge(filter, number)
        if reader.group_table:
            # A repetition hides nothing more. It commits after the dead letters that were proposed in the meantime.
            await admin.topic_purge(filter, number)
            await (await self._coordinator.term()).hidden_jobs.settle_purged(filter)
        # The state forgets a filter when retention has passed all that it hides.
        through = reader.purged.filters.get(filter, reader.first_seq - 1)
        await self._letters.drop_purged(Purged({filter: through}))
        if reader.name == MAIN:
            await self._purge_retained(filter=filter, number=number, of_log=MAIN, through=through)
        else:
            await self._sweep(UnsweptPurge(filter, reader.name, through))
            await self._purge_retained(filter=filter, number=number, of_log=reader.name)
        return await admin.log_info(counts=False)

    async def retained_purge(self, filter: str, number: int, of_log: str, through: int | None = None) -> dict[str, Any]:
        """Deletes the copies in ``main`` of those topics of the log ``of_log`` that match ``filter``. A copy stays if
        its seq is after ``through``, which is by default the newest. ``number`` ties its audit record to the purge's.
        """
        if through is None:
            through = await self._service.proposer.newest_seq()
        await self._sweeper.mqtt_copies.delete_purged_rows(check_filter(filter), of_log, through)
        await self._sweep(UnsweptPurge(filter, of_log, through))
        return {}

    async def _sweep(self, purge: UnsweptPurge) -> None:
        if self._service.reader.level >= DELETIONS_SINCE:
            await self._sweeper.sweep_purge(purge)

    async def mqtt_copies_delete(
        self, topic: str, digest: str, timestamp: int, retained: bool, seq: int | None = None
    ) -> dict[str, Any]:
        """Deletes the copies in ``main`` of a message that another log has deleted (`Original`)."""
        await self._service.proposer.newest_seq()
        self._service.proposer.require_level(DELETIONS_SINCE, "deleting messages")
        original = Original(check_topic(topic), digest, timestamp, retained, seq)
        await self._sweeper.mqtt_copies.delete_copies_of(original)
        return {}

    async def filter_match(self, filters: Sequence[str], within_ms: int | None = None) -> dict[str, Any]:
        """Finds the first of ``filters`` that matches a message. The search is not ``complete`` if its time ran out."""
        await self._service.proposer.newest_seq()
        with trio.move_on_after(math.inf if within_ms is None else within_ms / 1_000):
            for pattern in map(check_filter, filters):
                if await self._service.reader.seq_of_last([pattern], 1) is not None:
                    return {"filter": pattern, "complete": True}
            return {"filter": None, "complete": True}
        return {"filter": None, "complete": False}

    async def log_compact(self) -> dict[str, Any]:
        """Requests a compaction, once the copies of all that is deleted or purged are deleted too."""
        await self._sweeper.finish()
        return await self._service.admin.log_compact()
