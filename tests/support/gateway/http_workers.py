"""Publishes and fetches jobs over HTTP."""

from __future__ import annotations

from typing import Any

from gateway.web_port import Address, asked, request


async def publish(address: Address, *payloads: str, key: str = "42") -> None:
    for payload in payloads:
        assert (await asked(address, request(f"POST /v1/topics/orders.eu?key={key}", payload.encode())))[0] == 200


async def fetch(address: Address, query: str = "", group: str = "billing", *headers: str) -> Any:
    status, document = await asked(address, request(f"POST /v1/groups/{group}/fetch?{query}", b"", *headers))
    return document["messages"] if status == 200 else (status, document["error"], document["detail"])


NEW = "filter=orders.%3E"
