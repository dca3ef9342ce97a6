"""A node for the tests of job handlers, and its dead letters."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from typing import Any

import pytest
import trio
from anyio.from_thread import start_blocking_portal
from session.harness import open_sessions

import lanyinglog
import lanyinglog.sync
from lanyinglog.session.requests import serve_session
from support.memory_service import MemoryLease, MemoryLogService

WAIT_S = 20.0
_numbers = count()


@asynccontextmanager
async def serving() -> AsyncIterator[str]:
    service = MemoryLogService()
    service.led = MemoryLease()
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        serve = partial(trio.serve_tcp, partial(serve_session, context=at.context), 0, host="127.0.0.1")
        listeners: Any = await at.nursery.start(serve)
        yield f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    """A node that has its log in memory."""
    with start_blocking_portal("trio") as portal, portal.wrap_async_context_manager(serving()) as address:
        yield address


@pytest.fixture
def name(server: str) -> str:
    """A group with ``max_deliver`` 1, and its topic with one message. So a failure shows as a dead letter."""
    name = f"t{next(_numbers)}"
    with lanyinglog.sync.connect(server) as client, client.work(name, name, max_deliver=1):
        pass
    with lanyinglog.sync.connect(server) as client:
        client.publish(name, b"bad")
    return name


def letters(server: str, name: str) -> int:
    with lanyinglog.sync.connect(server) as client:
        return int(client.ask("group_info", group=name)["letters"])
