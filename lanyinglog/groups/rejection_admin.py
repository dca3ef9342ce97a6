"""The operation ``group_reject``, by which an operator makes a job a dead letter, so that later jobs can go on."""

from __future__ import annotations

from typing import Any

import trio

from lanyinglog.errors import Busy, OutcomeUnknown
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.delivery.acknowledgements import Rejection
from lanyinglog.groups.matching import first_matching
from lanyinglog.log.reader import LogReader

WAIT_S_MAX = 3.0
"""How long one request waits for a running attempt to end. The client repeats it until its own timeout."""
CHECK_S = 0.05


class RejectionAdmin:
    def __init__(self, reader: LogReader, coordinator: GroupCoordinator) -> None:
        self._reader = reader
        self._coordinator = coordinator

    async def group_reject(self, group: str, seq: int) -> dict[str, Any]:
        """Makes the unfinished job ``seq`` a dead letter. ``rejected`` is false if the group has no such job.

        It never takes a job from a worker, because the next job of its key would then run beside it. So it waits for
        that attempt to fail, and raises `Busy` if it goes on.
        """
        term = await self._coordinator.term()
        active = await term.find(group, {}, None)
        filters = (*active.dispatcher.group.settings.filters, DEAD + group)
        rejection = Rejection(seq)
        if await first_matching(self._reader, filters, RangeSet([(seq, seq + 1)])) is not None:
            await self._reject(group, rejection)
        return {"group": group, "seq": seq, "rejected": rejection.is_taken}

    async def _reject(self, name: str, rejection: Rejection) -> None:
        """Keeps ``rejection`` with the group's dispatcher, which may be replaced, until the job is settled."""
        deadline = trio.current_time() + WAIT_S_MAX
        while trio.current_time() < deadline:
            term = await self._coordinator.term()
            active = await term.find(name, {}, None)
            if not active.dispatcher.group.is_open(rejection.seq):
                return
            try:
                term.reject(active, rejection)
                await trio.sleep(CHECK_S)
            finally:
                active.withdraw(rejection)
        if rejection.is_taken:
            raise OutcomeUnknown(f"the dead letter of message {rejection.seq} is not stored yet: the log may be full")
        raise Busy(f"a worker of {name} has message {rejection.seq}: if its handler hangs, stop that worker first")
