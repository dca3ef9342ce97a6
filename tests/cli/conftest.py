"""A cluster for all tests of a module, and virtual time for commands that run in the test's process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from support.cli_process import Cluster
from support.ports import free_port

from lanyinglog.cli import survey
from lanyinglog.cli.commands import members
from lanyinglog.client import real_time
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost, FailureKind
from lanyinglog.net.address import Address


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("cluster"), free_port(nodes=3))
    started = made.start()
    assert started.code == 0, started.err
    yield made
    assert made.stop().code == 0


@pytest.fixture
def refusals_take_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each refused connection moves the client's clock by a minute. So a timeout of minutes ends at once, but never
    before the client has seen why it fails."""
    skipped_s = 0.0
    note_failed_dial = Servers._note_failed_dial

    def note(servers: Servers, address: Address, error: ConnectionLost) -> None:
        nonlocal skipped_s
        if error.kind is not FailureKind.TIMEOUT:  # that is a busy machine
            skipped_s += 60
        note_failed_dial(servers, address, error)

    monkeypatch.setattr(Servers, "_note_failed_dial", note)
    monkeypatch.setattr(asyncio.BaseEventLoop, "time", lambda loop: time.monotonic() + skipped_s)
    monkeypatch.setattr(real_time, "monotonic", lambda: time.monotonic() + skipped_s)


@pytest.fixture
def polls_take_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    """For commands that poll the nodes, only the pauses between polls take time: a minute each."""
    now = 0.0

    def sleep(seconds: float) -> None:
        nonlocal now
        now += 60

    for module in (members, survey):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now, sleep=sleep))
