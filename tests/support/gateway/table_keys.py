"""Keys and tokens with rights to tables."""

from __future__ import annotations

import json
from typing import Any

from gateway.web_port import Address, asked, request

from lanyinglog.access.tokens import new_key, sign
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from support.memory_service import MemoryLease, MemoryLogService

PRIVATE, PUBLIC = new_key()


async def _service(**rights: list[str]) -> MemoryLogService:
    service = MemoryLogService()
    service.led = MemoryLease()
    if rights:
        await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": PUBLIC, **rights}))
    return service


def _token(user: str, **claims: Any) -> str:
    return sign(PRIVATE, key="web", cluster="twin", user=user, life_s=60, **claims)


def _bearer(user: str) -> str:
    return f"Authorization: Bearer {_token(user)}"


async def _set(address: Address, *headers: str, **values: str | None) -> tuple[int, Any]:
    """Puts and deletes rows of table t in one batch."""
    changes = [
        {"table": "t", "key": key, **({"value": one} if one else {"delete": True})} for key, one in values.items()
    ]
    return await asked(address, request("POST /v1/messages", json.dumps(changes).encode(), *headers))


async def _keys(address: Address, query: str = "", *headers: str) -> list[str]:
    return [
        row["key"] for row in (await asked(address, request(f"GET /v1/tables/t?{query}", b"", *headers)))[1]["rows"]
    ]
