"""The JavaScript client's `scan` and `getMany` return the rows of one seq, and its start can be rewound."""

from __future__ import annotations

import itertools
from typing import Any

import pytest
import trio
from gateway.web_port import served
from support.memory_service import MemoryLease, MemoryLogService
from web.node import needs_node, start

import lanyinglog
from lanyinglog.format.tables import Change, RowPage
from lanyinglog.session import tables


@needs_node
@pytest.mark.trio
@pytest.mark.parametrize("is_trimmed", [False, True])
async def test_a_transfer_between_two_pages_is_read_whole_or_the_error_names_page(
    monkeypatch: pytest.MonkeyPatch, is_trimmed: bool
) -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    amounts, read = itertools.count(1), tables.read

    async def read_and_transfer(*arguments: Any) -> RowPage:
        page = await read(*arguments)
        amount = next(amounts)
        changes = [Change.put("t", "k0000", str(100 - amount)), Change.put("t", "k2099", str(100 + amount))]
        changes += [Change.delete("t", "k0001"), Change.put("t", "k0000+", "100"), Change.put("t", "other", "1")]
        await writer.publish_batch(changes)
        if is_trimmed:
            service.trim(service.last_seq + 1)
        return page

    monkeypatch.setattr(tables, "read", read_and_transfer)
    monkeypatch.setattr(tables, "read_now", lambda *_: None)
    async with served(service), lanyinglog.connect(service.client) as writer:
        with start("snapshot_reads.mjs", service.client) as program:
            try:
                output, _ = await trio.to_thread.run_sync(program.communicate, abandon_on_cancel=True)
            finally:
                program.kill()
    if is_trimmed:
        assert output.splitlines() == ["trimmed true", "trimmed true", "rewound", "trimmed"]
    else:
        assert output.splitlines() == ["210000 true", "210000 true", "rewound", "continues"]
