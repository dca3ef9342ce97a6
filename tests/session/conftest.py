"""Runs tests in virtual time, and with both kinds of connections that a session can have."""

from __future__ import annotations

import pytest
from session.harness import Sessions, memory_pair, socket_pair


@pytest.fixture(params=[memory_pair, socket_pair], ids=["in memory", "over sockets"])
def streams(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Over sockets, the poller's task receives and answers, and data leaves at once while the system takes it. In
    memory, each session does all of that itself."""
    monkeypatch.setattr(Sessions, "pair", staticmethod(request.param))


@pytest.fixture(autouse=True)
def _no_real_time(in_virtual_time: None) -> None:
    """Sessions and their clients share one loop, so no test here needs real time."""
