"""The JavaScript client's conditions across a restore. `test_cluster` has the other cases."""

from __future__ import annotations

import pytest
import trio
from gateway.web_port import served
from support.memory_service import MemoryLease, MemoryLogService, MemoryTicket
from web.node import needs_node, start

from lanyinglog.errors import Conflict
from lanyinglog.format.batch import BatchView
from lanyinglog.format.conditions import decode_conditions
from lanyinglog.format.lineage import Era

pytestmark = [needs_node, pytest.mark.trio]


async def run_case(name: str, service: MemoryLogService) -> None:
    service.led = MemoryLease()
    async with served(service):
        with start("conditions.mjs", name, service.client) as program:
            try:
                output, _ = await trio.to_thread.run_sync(program.communicate, abandon_on_cancel=True)
            finally:
                program.kill()
    assert output == "done\n"


class RestoredLog(MemoryLogService):
    """A message to ``new.era`` begins one at seq 2. It notes the eras of conditions, and refuses their batches."""

    def __init__(self) -> None:
        super().__init__()
        self.lineage = self.announced_eras = (Era(1, 1),)
        self.eras: list[list[int | None]] = []

    def submit(self, batch: BatchView, *, received: float, more: bool = False) -> MemoryTicket:
        if batch.runs[0].topic == "new.era":
            self.lineage = self.announced_eras = (Era(1, 1), Era(2, 2))
        if not batch.conditions:
            return super().submit(batch, received=received)
        self.eras.append([condition.era for condition in decode_conditions(batch.conditions)[0]])
        ticket = MemoryTicket(batch)
        ticket.settle(Conflict("the log was restored", hint="0:1"))
        return ticket


async def test_a_seq_from_before_a_restore_keeps_its_era_until_it_is_read_again() -> None:
    service = RestoredLog()
    await run_case("restore", service)
    # The end of a subscription, a row that the restore kept, one that it replaced, and a later message.
    assert service.eras == [[1, 2, 1, 2], [2, 2, 2, 2]]
