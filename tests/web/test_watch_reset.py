"""The JavaScript watch scans again when retention overtakes it."""

from __future__ import annotations

import pytest
import trio
from gateway.web_port import served
from support.memory_service import MemoryLease, MemoryLogService
from web.node import needs_node, start


@needs_node
@pytest.mark.trio
async def test_a_watch_that_retention_overtakes_resets_or_throws_and_scans_again() -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    async with served(service):
        with start("watch_reset.mjs", service.client) as program:
            try:
                await service.wait_beyond(2)
                service.trim(service.last_seq + 1)
                output, _ = await trio.to_thread.run_sync(program.communicate, abandon_on_cancel=True)
            finally:
                program.kill()
    assert output.split() == ["a", "a", "reset", "b", "trimmed", "b"]
