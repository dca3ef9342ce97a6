"""Reads the web port's responses from their bytes."""

from __future__ import annotations

from typing import NamedTuple

import h11
import trio
from gateway.web_port import Address

PAGE = "http://localhost:5173"


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


async def _response(address: Address, sent: bytes) -> Response:
    """The first response, or only its head if that switches the protocol."""
    client, body = h11.Connection(h11.CLIENT), b""
    method = "HEAD" if sent.startswith(b"HEAD") else "GET"
    client.send(h11.Request(method=method, target="/", headers=[("host", "a"), ("upgrade", "websocket")]))
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(sent)
        while not isinstance(event := client.next_event(), h11.EndOfMessage) and event is not h11.PAUSED:
            if event is h11.NEED_DATA:
                client.receive_data(await stream.receive_some())
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                assert isinstance(event, h11.Response | h11.InformationalResponse)
                head = event
    return Response(head.status_code, {name.decode(): value.decode() for name, value in head.headers}, body)
