"""Over HTTP, a start beyond the leader's end of the log is rewound, and a time needs a zone."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest
from gateway.web_port import asked, request, served, streamed
from session.harness import batch, fill
from support.memory_service import MemoryLogService

from lanyinglog.format.lineage import Era

pytestmark = pytest.mark.trio


def restored_log() -> MemoryLogService:
    """It has three messages, of which the first is from the backup."""
    service = MemoryLogService()
    service.lineage = service.announced_eras = (Era(0xA, 1), Era(0xB, 2))
    fill(service, [batch(1, ["a", "b", "c"])])
    return service


@pytest.mark.parametrize("start", ["from=5", "from=main:5", "after=4@0000000b"])
async def test_a_page_from_beyond_the_end_is_rewound(start: str) -> None:
    async with served(restored_log()) as address:
        _, page = await asked(address, request(f"GET /v1/messages?{start}"))
        assert (page["rewound"]["shared"], page["messages"]) == (1, [])
        _, page = await asked(address, request(f"GET /v1/messages?after={page['after']}"))
        assert [message["seq"] for message in page["messages"]] == [2, 3]


async def test_a_stream_from_beyond_the_end_begins_with_rewound() -> None:
    async with served(restored_log()) as address, streamed(address, "?from=5&until=last") as (_, stream):
        text = await stream.rest()
    assert text.index("event: rewound") < text.index("id: 2@") < text.index("id: 3@")


@pytest.mark.parametrize("leaders_seq", [3, 9], ids=["the next seq", "a node that lags"])
async def test_the_seq_after_the_leaders_newest_is_a_valid_start(leaders_seq: int) -> None:
    service = restored_log()
    service.newest_seq = AsyncMock(return_value=leaders_seq)  # type: ignore[method-assign]
    async with served(service) as address:
        _, page = await asked(address, request(f"GET /v1/messages?from={leaders_seq + 1}"))
    assert "rewound" not in page and page["after"] == f"{leaders_seq}@0000000b"


@pytest.mark.parametrize("route", ["messages", "stream"])
@pytest.mark.parametrize("time", ["2026-05-01", "2026-05-01T12:00"])
async def test_a_time_without_a_zone_is_refused(route: str, time: str) -> None:
    async with served(restored_log()) as address:
        status, problem = await asked(address, request(f"GET /v1/{route}?from={time}"))
    assert status == 400 and "has no zone" in problem["detail"]
