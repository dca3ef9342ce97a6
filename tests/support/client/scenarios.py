"""Runs a test of the async client against a loopback cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import anyio.lowlevel
from client.loopback import QUICK, Loopback

import lanyinglog
from lanyinglog.errors import (
    LanyingError,
)
from support import virtual_time


def go(backend: str, function: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    """Run ``function`` under ``backend``, in virtual time. A test that hangs fails."""

    async def limited() -> Any:
        with anyio.fail_after(60):
            return await function(*arguments)

    return virtual_time.run(limited, backend=backend)


def connect(cluster: Loopback, *indexes: int, timeout: float = 10.0, **options: Any) -> Any:
    servers = [cluster.servers[index] for index in indexes] or cluster.servers
    return lanyinglog.connect(servers, timeout=timeout, timing=QUICK, **options)


async def ending(pending: Awaitable[object]) -> type[Exception] | None:
    """How ``pending`` failed, if it did."""
    try:
        await pending
    except LanyingError as error:
        return type(error)
    return None


async def read_all(client: lanyinglog.Client, filter: str = ">", **options: Any) -> list[lanyinglog.Message]:
    async with client.subscribe(filter, **{"until": "last", **options}) as messages:
        return [message async for message in messages]
