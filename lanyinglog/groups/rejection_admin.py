"""The operation ``group_reject``, by which an operator makes a job a dead letter, so that later jobs can go on."""

from __future__ import annotations

from typing import Any

import trio

from lanyinglog.errors import OutcomeUnknown, StorageFull
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.delivery.acknowledgements import Rejection
from lanyinglog.groups.matching import first_matching
from lanyinglog.log.service import LogService

WAIT_S_MAX = 3.0
"""How long one request waits for a running attempt to end. The command repeats it until its own timeout."""
CHECK_S = 0.05


class RejectionAdmin:
    def __init__(self, service: LogService, coordinator: GroupCoordinator) -> None:
        self._reader, self._proposer = service.reader, service.proposer
        self._coordinator = coordinator

    async def group_reject(self, group: str, seq: int) -> dict[str, Any]:
        """Makes the unfinished job ``seq`` a dead letter. ``rejected`` is false if the group has no such job.

        It never takes a job from a worker, because the next job of its key would then run beside it. So it waits for
        that attempt to fail, and says that the job is still ``running`` if the attempt goes on.
        """
        term = await self._coordinator.term()
        active = await term.find(group, {}, None)
        filters = (*active.dispatcher.group.settings.filters, DEAD + group)
        rejection = Rejection(seq)
        is_running = False
        if await first_matching(self._reader, filters, RangeSet([(seq, seq + 1)])) is not None:
            is_running = not await self._reject(group, rejection)
        return {"group": group, "seq": seq, "rejected": rejection.is_taken, "running": is_running}

    async def _reject(self, name: str, rejection: Rejection) -> bool:
        """Keeps ``rejection`` with the group's current dispatcher for a while. Returns whether the job is settled."""
        deadline = trio.current_time() + WAIT_S_MAX
        while trio.current_time() < deadline:
            term = await self._coordinator.term()
            active = await term.find(name, {}, None)
            if not active.dispatcher.group.is_open(rejection.seq):
                return True
            if self._proposer.is_full and not rejection.is_taken:
                # The job would wait for its dead letter, and no repaired worker could finish it meanwhile.
                error = StorageFull(f"the log is full, so it has no room for a dead letter of message {rejection.seq}")
                error.advice = "let a worker acknowledge the job, or first add disk space or raise store_bytes_max"
                raise error
            try:
                term.reject(active, rejection)
                await trio.sleep(CHECK_S)
            finally:
                active.withdraw(rejection)
        if rejection.is_taken:
            raise OutcomeUnknown(f"the dead letter of message {rejection.seq} is not stored yet")
        return False
