"""Fixtures of the client's tests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from client.loopback import Loopback, loopback
from support import virtual_time
from support.client.memory_nodes import MemoryNodes

from lanyinglog.client.threads import portal


@pytest.fixture(params=["asyncio", "trio"])
def backend(request: Any) -> str:
    """Both event loops that the client works under."""
    return str(request.param)


@pytest.fixture
def cluster() -> Iterator[Loopback]:
    """One node, which leads."""
    with loopback() as running:
        yield running


@pytest.fixture
def three() -> Iterator[Loopback]:
    """Three nodes; the first leads."""
    with loopback(3) as running:
        yield running


@pytest.fixture
def blocking_in_virtual_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The loop of the one blocking client that the test opens runs in virtual time."""
    monkeypatch.setattr(
        portal, "run_in_real_time", lambda function, backend: virtual_time.run(function, backend=backend)
    )


@pytest.fixture
def nodes(nursery, monkeypatch):
    return MemoryNodes(nursery, monkeypatch)
