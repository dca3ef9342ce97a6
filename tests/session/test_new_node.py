"""A node that is new, or has lost its disk, does not answer as if the log were empty."""

import pytest
from session.harness import PLENTY, open_sessions
from support.memory_service import MemoryLogService

from lanyinglog.wire.requests import OperationRequest, Origin, Start, Subscribe


@pytest.mark.trio
@pytest.mark.parametrize(
    "asked", [OperationRequest("topics", {}), Subscribe(("a",), Start(Origin.LAST, 5), PLENTY, PLENTY)]
)
async def test_it_refuses_what_depends_on_the_whole_log(asked):
    service = MemoryLogService()
    async with open_sessions(service) as node:
        client = await node.client()
        service.has_state = False
        await client.send(asked, 1)
        await client.expect_error("no_leader", 1)
