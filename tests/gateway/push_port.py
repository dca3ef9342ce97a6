"""A web port for the tests of push. Every request and response is checked against the OpenAPI document."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import trio
from gateway.web_port import Address, asked, request, served
from support.gateway.openapi import DOCUMENT, _check
from support.memory_service import MemoryLease, MemoryLogService

import lanyinglog
from lanyinglog.access.tokens import new_key, sign
from lanyinglog.gateway.server import ROUTES
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access

PRIVATE, PUBLIC = new_key()
EVERYTHING = dict.fromkeys(("publish", "subscribe", "groups", "table_read", "table_write"), (">",))
KEYS = {
    "web": {"push": True},
    "wide": {**EVERYTHING, "subscribe": (">", "$dead.>"), "push": True, "watch": True},
    "server": {"publish": ("$push.notify",)},
    "admin": {"admin": True},
    "campaigns": {"campaigns": True},
    "nothing": {},
}


def bearer(user: str, key: str = "web", cluster: str = "twin") -> str:
    return f"Authorization: Bearer {sign(PRIVATE, key=key, cluster=cluster, user=user, life_s=3_600)}"


@dataclass
class Port:
    address: Address
    client: lanyinglog.Client
    service: MemoryLogService | None = None

    async def ask(self, line: str, body: Any = None, *headers: str) -> tuple[int, Any]:
        """Status and JSON for ``line``, such as ``GET inbox``."""
        method, _, target = line.partition(" ")
        sent = b"" if body is None else json.dumps(body).encode()
        status, answer = await asked(self.address, request(f"{method} /v1/push/{target}", sent, *headers))
        path = f"/v1/push/{target.partition('?')[0]}"
        route = next(one for one in ROUTES if one.method == method and one.match(path) is not None)
        operation = DOCUMENT["paths"][route.path][method.lower()]
        _check(answer, next(iter(operation["responses"][str(status)]["content"].values())))
        if status == 200 and body is not None:
            _check(body, operation["requestBody"]["content"]["application/json"])
        return status, answer

    async def ok(self, line: str, body: Any = None, *headers: str) -> Any:
        status, answer = await self.ask(line, body, *headers)
        assert status == 200, answer
        return answer


@asynccontextmanager
async def push_port(*, is_open: bool = False) -> AsyncIterator[Port]:
    service = MemoryLogService()
    service.led = MemoryLease()
    for name, rights in KEYS.items():
        await service.commit(KIND_ACCESS, encode_access("set", name, {"public": PUBLIC, **rights}))
    async with served(service, is_open=is_open, within_s=120) as address, lanyinglog.connect(service.client) as client:
        yield Port(address, client, service)


class InboxStream:
    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._received = b""

    async def take(self, count: int) -> list[str]:
        """The titles of the next notifications, and the names of other events, with the id that was removed."""
        found = []
        while len(found) < count:
            while b"\n\n" not in self._received:
                part = await self._stream.receive_some()
                assert part, f"the stream ended after {found}: {self._received!r}"
                self._received += part
            event, _, self._received = self._received.partition(b"\n\n")
            fields = dict(line.partition(b": ")[::2] for line in event.splitlines())
            if fields.get(b"event") == b"removed":
                found.append(f"removed {json.loads(fields[b'data'])['id']}")
            elif b"data" in fields:
                found.append(fields[b"event"].decode() if b"event" in fields else json.loads(fields[b"data"])["title"])
        return found


@asynccontextmanager
async def inbox_stream(port: Port, authorization: str) -> AsyncIterator[InboxStream]:
    async with await trio.open_tcp_stream(*port.address) as stream:
        await stream.send_all(request("GET /v1/push/inbox", b"", authorization, "Accept: text/event-stream"))
        yield InboxStream(stream)
