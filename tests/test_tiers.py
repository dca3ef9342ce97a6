"""Only slow tests start nodes. ``test_runner.py`` shows that the tiers together run every test."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from support import tiers
from support.cli_process import run


@pytest.mark.parametrize("path", tiers.TIER_OF_PATH)
def test_a_tier_names_only_paths_that_exist(path: str) -> None:
    assert (tiers.TESTS / path).is_dir() if path.endswith("/") else (tiers.TESTS / path).is_file()


def test_a_tier_names_what_it_leaves_out() -> None:
    assert {"cli/", "most of web/", "client/test_java.py"} <= set(tiers.left_out(tiers.DEFAULT))
    assert "raft/" not in tiers.left_out(tiers.DEFAULT) and "raft/" in tiers.left_out(tiers.SLOW)


PROGRAM = [sys.executable, "-m", "lanyinglog"]


@pytest.mark.parametrize(
    "start",
    [
        pytest.param(lambda option: run("cluster", "start", option), id="fork"),
        pytest.param(lambda option: subprocess.run([*PROGRAM, "node", option]), id="subprocess"),
        pytest.param(lambda option: trio.run(trio.run_process, [*PROGRAM, "dev", option]), id="trio"),
    ],
)
def test_a_test_outside_the_slow_tier_that_starts_nodes_fails(start: Callable[[str], object]) -> None:
    with pytest.raises(pytest.fail.Exception, match=r"test_tiers\.py starts real nodes, but is not in the slow tier"):
        start("--unknown-option")  # so that nothing starts if the rule is broken


def test_other_commands_may_run() -> None:
    assert run("node", "--help").code == 0
    assert not tiers.starts_nodes(["node", str(Path("lanyinglog", "web", "lanyinglog.js")), "dev"])
