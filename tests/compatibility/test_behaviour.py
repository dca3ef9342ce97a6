"""Ordinary programs count nothing clearly worse on the checkout than on the last release (README.md in this folder)."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from compatibility.behaviour import measurement
from compatibility.behaviour.catalog import Program
from compatibility.behaviour.cluster import Cluster
from compatibility.behaviour.verdict import ProgramError
from compatibility.behaviour.versions import checked_out
from support.prerequisites import HISTORY, needs

pytestmark = needs("Linux")
COMPARE = (sys.executable, str(Path(__file__).parent), "compare")


@needs(HISTORY, "Node.js")
def test_no_count_is_clearly_worse_than_on_the_last_release():
    # Each of its steps has a time limit. One for the whole would kill it, and leave its nodes running.
    assert subprocess.call(COMPARE) == 0, "the captured output has the table"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("behaviour")
    with ExitStack() as stack:
        started = Cluster(checked_out(None, directory), directory / "cluster", stack)
        started.wait_ready()
        yield started


def observe(cluster, name, source):
    [observation] = measurement.observe(Program((sys.executable, "-c", source)), name, [cluster])
    return observation


def test_a_warning_of_a_program_is_counted(cluster):
    source = """import logging; logging.warning("careful"); print('{"operations": 1}')"""
    observation = observe(cluster, "warns", source)
    assert "WARNING:root:careful" in observation.warnings
    assert observation.counts["warnings"] == len(observation.warnings)


def test_a_program_that_raises_fails_with_its_traceback(cluster):
    with pytest.raises(ProgramError, match=r"(?s)exited with 1 on the checkout.*ZeroDivisionError"):
        observe(cluster, "raises", "1 / 0")


def test_a_program_that_prints_no_counts_fails(cluster):
    with pytest.raises(ProgramError, match="printed no counts"):
        observe(cluster, "silent", "pass")


def test_a_program_that_does_not_finish_fails(cluster, monkeypatch):
    monkeypatch.setattr(measurement, "PROGRAM_S_MAX", 0)
    with pytest.raises(ProgramError, match="did not finish"):
        observe(cluster, "hangs", "import signal; signal.pause()")
