"""Fixtures and settings for all tests."""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Generator, Iterator
from typing import Any

import ports
import pytest
from hypothesis import HealthCheck, settings
from virtual_time import run_trio

SLOW_DIRECTORIES = ("cli", "web", "docs", "client", "simulation")
"""Their files run first, so that no worker starts a long file while the others are finishing."""

# Without cached bytecode, each node and command compiles the package again, which doubles its startup time.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Programs that a shell starts in the background ignore Ctrl-C, and some tests need it.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Hypothesis' time limits fail on a busy machine.
settings.register_profile(
    "any_load", settings.get_profile("default"), deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("any_load")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Hides the collected tests from the garbage collector. Scanning them would pause tests for longer than some of
    their timeouts."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    rank = {name: position for position, name in enumerate(SLOW_DIRECTORIES)}
    items.sort(key=lambda item: rank.get(item.path.parent.name, len(rank)))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Notes the reason of each skipped test in the file that ``python3 tests`` has named."""
    file = os.environ.get("TESTS_SKIPPED_FILE")
    if file and not hasattr(config, "workerinput"):  # a worker's reports also reach the main process
        with open(file, "a") as reasons:
            for report in terminalreporter.stats.get("skipped", []):
                _path, _line, reason = report.longrepr
                print(reason.removeprefix("Skipped: "), file=reasons)


@pytest.fixture
def in_virtual_time(request: pytest.FixtureRequest) -> None:
    """Runs a trio test in virtual time that waits for sockets and threads. A module or a directory can use it for all
    its tests: those that are synchronous, ask for one of trio's mock clocks or are `in_real_time` stay as they are."""
    marker = request.node.get_closest_marker("trio")
    if marker is not None and "run" not in marker.kwargs:
        request.node.add_marker(pytest.mark.trio(run=run_trio), append=False)


@pytest.fixture(scope="module", autouse=True)
def _release_ports() -> Iterator[None]:
    with ports.RESERVED:
        yield


@pytest.fixture(autouse=True)
def _forget_certificates() -> Iterator[None]:
    """Opening the directory of a cluster with TLS selects its certificate for all later commands of the process."""
    yield
    if (tls_options := sys.modules.get("lanyinglog.cli.tls_options")) is not None:
        tls_options.use(None, None, None)


@pytest.fixture(scope="module", autouse=True)
def _freeze_survivors() -> Iterator[None]:
    """Like `pytest_collection`, for what a module leaves behind: imports, caches and reports."""
    yield
    gc.collect()
    gc.freeze()
