"""Fixtures and settings for all tests."""

from __future__ import annotations

import gc
import os
import signal
import subprocess
import sys
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

# Before they are imported, so that a failed assertion in these modules shows its values.
pytest.register_assert_rewrite("support")

import fork_server
from hypothesis import HealthCheck, settings
from support import ports, tiers
from support.virtual_time import run_trio

LONGEST_FIRST = (tiers.SHARED_CLUSTER, "outbox", "cli", "web", "docs", "client", "simulation")
"""These files and directories run first, so that no worker starts a long file while the others are finishing."""

# Without cached bytecode, each node and command compiles the package again, which doubles its startup time.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Programs that a shell starts in the background ignore Ctrl-C, and some tests need it.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Hypothesis' time limits fail on a busy machine.
settings.register_profile(
    "any_load", settings.get_profile("default"), deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("few_examples", settings.get_profile("any_load"), max_examples=20)
settings.load_profile("any_load")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=tiers.TIERS, help="collect only the files of this tier (tests/support/tiers.py)")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    tier = config.getoption("tier")
    is_left_out = tier and collection_path.is_file() and not tiers.runs(tier, collection_path)
    return True if is_left_out else None  # False would overrule --ignore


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
    rank = {name: position for position, name in enumerate(LONGEST_FIRST)}
    items.sort(key=lambda item: rank.get(item.path.name, rank.get(item.path.parent.name, len(rank))))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Notes the reason of each skip and the duration of each test, in the directory that ``python3 tests`` names."""
    directory = os.environ.get("TESTS_NOTES")
    if not directory or hasattr(config, "workerinput"):  # a worker's reports also reach the main process
        return
    with Path(directory, "skipped").open("a") as reasons:
        for report in terminalreporter.stats.get("skipped", []):
            _path, _line, reason = report.longrepr
            print(reason.removeprefix("Skipped: "), file=reasons)
    with Path(directory, "durations").open("a") as durations:
        for reports in terminalreporter.stats.values():
            for report in reports:
                if isinstance(report, pytest.TestReport):
                    print(report.duration, report.fspath, file=durations)


@pytest.fixture(scope="module", autouse=True)
def _only_slow_tests_start_nodes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Watches both ways to start a process. trio and asyncio use ``Popen`` too."""
    popen, fork = subprocess.Popen.__init__, fork_server.Fork.__init__

    def check(command: Sequence[object]) -> None:
        if tiers.starts_nodes([str(word) for word in command]):
            pytest.fail(
                f"{request.path.name} starts real nodes, but is not in the slow tier. Clusters are what would make "
                "`python3 tests` slow. Use support/log_cluster.py or client/loopback.py, which start no process, or "
                f"the cluster of {tiers.SHARED_CLUSTER}. Otherwise move the test to a slow path of support/tiers.py."
            )

    def checked_popen(self: Any, args: Any, *more: Any, **options: Any) -> None:
        check(args if isinstance(args, list | tuple) else str(args).split())
        popen(self, args, *more, **options)

    def checked_fork(self: Any, *more: Any, **options: Any) -> None:
        check(["lanyinglog", *options["arguments"]])
        fork(self, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        if not tiers.may_start_nodes(request.path):
            patch.setattr(subprocess.Popen, "__init__", checked_popen)
            patch.setattr(fork_server.Fork, "__init__", checked_fork)
        yield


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
