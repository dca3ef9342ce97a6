"""HTTP bodies and responses may take minutes, as long as they keep moving."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from lanyinglog.access.rights import ALL
from lanyinglog.gateway.http.exchange import Exchange
from lanyinglog.gateway.http.http import send_in_pieces
from lanyinglog.gateway.http.responses import Refused
from lanyinglog.gateway.routing.request import Request
from lanyinglog.net.drain import Drain

pytestmark = pytest.mark.trio
SIZE = 500_000


class Link:
    """Passes ``bytes_s`` bytes in each second, as a socket or as a request's body."""

    def __init__(self, bytes_s: int) -> None:
        self._bytes_s, self.left = bytes_s, SIZE

    async def send(self, data: memoryview) -> int:
        return len(await self.receive_some(0))

    async def receive_some(self, _) -> bytes:
        await trio.sleep(1)
        size = min(self._bytes_s, self.left)
        self.left -= size
        return bytes(size)


async def test_a_response_reaches_a_slow_reader_but_not_one_that_has_nearly_stopped(autojump_clock: object) -> None:
    await send_in_pieces(cast(Any, SimpleNamespace(socket=(link := Link(2_500)))), bytes(SIZE))
    assert link.left == 0
    with pytest.raises(trio.BrokenResourceError, match="read less than"):
        await send_in_pieces(cast(Any, SimpleNamespace(socket=Link(100))), bytes(SIZE))


async def test_a_body_comes_from_a_slow_writer_but_not_from_one_that_has_nearly_stopped(autojump_clock: object) -> None:
    def request(link: Link) -> Any:
        exchange = Exchange(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % SIZE)
        exchange.connection.next_event()
        context = SimpleNamespace(bodies=Counter(), server=SimpleNamespace(drain=Drain()))
        client = SimpleNamespace(network="")
        return Request(context, link, exchange, "POST", "/", "", {}, client, rights=ALL)

    assert await Request.read_body(request(Link(2_500)), SIZE) == bytes(SIZE)
    with pytest.raises(Refused, match="stalled"):
        await Request.read_body(request(Link(100)), SIZE)
