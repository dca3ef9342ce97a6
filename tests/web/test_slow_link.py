"""The JavaScript client gets through a link whose connections carry 50 kB each."""

from __future__ import annotations

import pytest
import trio
from gateway.web_port import served
from support.memory_service import MemoryLease, MemoryLogService
from web.node import needs_node, start


@needs_node
@pytest.mark.trio
async def test_batches_backlogs_and_tables_get_through_a_link_that_keeps_breaking() -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    async with served(service) as address:
        with start("slow_link.mjs", f"{address[0]}:{address[1]}") as program:
            try:
                output, _ = await trio.to_thread.run_sync(program.communicate, abandon_on_cancel=True)
            finally:
                program.kill()
    assert output.splitlines() == [f"{step} 1000 true" for step in ("batch", "rows", "backlog", "watch")]
    assert service.last_seq == 2_000


@needs_node
def test_an_inbox_continues_its_list_after_a_break_and_reads_all_of_it_after_a_later_one() -> None:
    with start("inbox_resume.mjs") as program:
        try:
            printed = program.communicate(timeout=120)[0].splitlines()
        finally:
            program.kill()
    assert [line for line in printed if "entry" in line] == [f"entry {number}" for number in range(1, 6)]
    assert [line for line in printed if "after" in line] == ["after 0", "after 2", "after 4"] * 2


@needs_node
def test_a_refusal_keeps_an_unknown_outcome_and_an_inbox_outlasts_ended_streams_and_server_errors() -> None:
    with start("push_refusals.mjs") as program:
        try:
            printed = program.communicate(timeout=120)[0].splitlines()
        finally:
            program.kill()
    assert printed == ["forbidden definite", "forbidden unknown", "undefined", "a", "b"]
