"""A real cluster for the tests of workers."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from support.cli_process import Cluster
from support.ports import free_port

DOCS = Path(__file__).parents[3] / "docs"
_numbers = count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    started = Cluster(tmp_path_factory.mktemp("work") / "c", free_port(nodes=3))
    assert started.start().code == 0
    yield started
    assert started.stop().code == 0


@pytest.fixture
def name() -> str:
    """A topic and a group that no other test has."""
    return f"t{next(_numbers)}"


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def kill_leader(cluster: Cluster) -> None:
    """Ends the leader like a power cut does, and starts it again."""
    os.kill(cluster.leader_pid(), signal.SIGKILL)
    assert cluster.start().code == 0
