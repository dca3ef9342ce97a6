"""How long the web port keeps a connection between two requests."""

from __future__ import annotations

import pytest
import trio
from gateway.web_port import served
from support.memory_service import MemoryLogService

BROWSER = "User-Agent: Mozilla/5.0"


@pytest.mark.trio
@pytest.mark.parametrize(
    ("path", "headers", "kept_s"),
    [
        ("/v1/push/inbox", [BROWSER], 25),
        ("/lanyinglog-sw.js", [BROWSER], 25),
        ("/v1/push/inbox", [BROWSER, "X-Forwarded-For: 192.0.2.1"], 130),
        ("/v1/push/inbox", ["User-Agent: okhttp"], 130),
        ("/ready", [BROWSER], 130),
    ],
)
async def test_only_what_a_page_leaves_behind_is_closed_early(autojump_clock, path, headers, kept_s):
    async with served(MemoryLogService(), within_s=200) as address, await trio.open_tcp_stream(*address) as stream:
        await stream.send_all("\r\n".join([f"GET {path} HTTP/1.1", "Host: localhost", *headers, "", ""]).encode())
        began = trio.current_time()
        while await stream.receive_some():
            pass
        assert trio.current_time() - began == pytest.approx(kept_s, abs=2)
