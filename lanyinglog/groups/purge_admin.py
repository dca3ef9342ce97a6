"""The operation ``topic_purge``: hides messages (`machine.purge`), settles their jobs, and ends the copies that
would outlive them.

The copies are pending dead letters, and retained MQTT messages. Only the leader can find them, because the state
machine reads neither messages nor rows. So they go after the purge, and a retry finishes what an attempt has left.
"""

from __future__ import annotations

from typing import Any

from lanyinglog.format.routes import MAIN
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.letter_admin import LetterAdmin
from lanyinglog.log.service import LogService
from lanyinglog.machine.purge import Purged
from lanyinglog.wire.operations import OperationHandler


class PurgeAdmin:
    """Purges topics of one log. ``purge_retained`` runs the operation ``retained_purge`` in ``main``."""

    def __init__(
        self, service: LogService, coordinator: GroupCoordinator, letters: LetterAdmin, purge_retained: OperationHandler
    ) -> None:
        self._service = service
        self._coordinator = coordinator
        self._letters = letters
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
            await self._purge_retained(filter=filter, number=number, of_log=reader.name)
        return await admin.log_info()
