"""Three nodes of a release below the floor of feature levels are killed, and start anew with the same messages."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from releases import RELEASES

from acceptance.assertions import Skipped, require
from acceptance.cluster import COMMAND_S_MAX, Cluster, run_cli, running
from acceptance.scale import Scale
from lanyinglog.format.levels import LEVEL_FLOOR

RELEASE = RELEASES["the second 0.1.0"]
"""Its level 8 still has the table of topics, so the rise to the floor changes the state most."""
TOPICS = ("orders.eu", "orders.us", "drafts")
PURGED = "drafts"
READ = ("subscribe", ">", "--from", "first", "--until", "last", "--format", "json")

Row = dict[str, Any]


def run(scale: Scale) -> dict[str, object]:
    if not RELEASE.is_in_history:
        raise Skipped("needs the repository's history")
    with tempfile.TemporaryDirectory(prefix="lanyinglog-check-") as directory, running(started=False) as cluster:
        release = RELEASE.extract(Path(directory, "release"), "lanyinglog")
        stored = _fill(cluster, release, messages=scale.pick(10_000, 100))
        cluster.kill_all()
        cluster.start()
        run_cli("publish", TOPICS[0], "after", "--server", cluster.server_list)
        cluster.wait_converged(timeout_s=COMMAND_S_MAX)
        for server in cluster.servers:
            *found, added = _rows(run_cli(*READ, "--server", server).stdout)
            require(found == stored, f"{server} has other messages: {found[:1]} ..., and not {stored[:1]} ...")
            require(added["seq"] > stored[-1]["seq"] and "after" in added.values(), f"{server} ends with {added}")
        [log] = _rows(run_cli("log", "info", "--server", cluster.server_list, "--format", "json").stdout)
        require(log["level"] >= LEVEL_FLOOR, f"the log has stayed at level {log['level']}")
    return {"from": RELEASE.commit, "messages": len(stored)}


def _fill(cluster: Cluster, release: Path, *, messages: int) -> list[Row]:
    """Starts ``release``, publishes ``messages`` to each topic, and purges one. Returns the messages that remain."""
    shutil.rmtree(cluster.directory)  # so that the release writes the settings too
    _run_release(release, "cluster", "start", "--dir", str(cluster.directory), "--port", str(cluster.port))
    servers = ("--server", cluster.server_list)
    for topic in TOPICS:
        lines = "".join(f"{topic} {number}\n" for number in range(messages))
        _run_release(release, "publish", topic, "--batch", "10", *servers, lines=lines)
    _run_release(release, "log", "purge", PURGED, "--yes", *servers)
    [log] = _rows(_run_release(release, "log", "info", "--format", "json", *servers))
    require(log["level"] == RELEASE.level, f"the release has written level {log['level']}")
    stored = _rows(_run_release(release, *READ, *servers))
    require(len(stored) == (len(TOPICS) - 1) * messages, f"the release has {len(stored)} messages")
    return stored


def _run_release(release: Path, *arguments: str, lines: str = "") -> str:
    """Runs a command of ``release`` with ``lines`` as its input, and returns its output."""
    done = subprocess.run(
        [sys.executable, "-P", "-m", "lanyinglog", *arguments],
        env=os.environ | {"PYTHONPATH": str(release)},
        cwd=release,  # or the nodes that it starts would import the package in the working directory
        input=lines,
        capture_output=True,
        text=True,
        timeout=COMMAND_S_MAX,
        check=False,
    )
    require(done.returncode == 0, f"the release's {arguments} exited with {done.returncode}: {done.stderr}")
    return done.stdout


def _rows(output: str) -> list[Row]:
    return [json.loads(line) for line in output.splitlines()]
