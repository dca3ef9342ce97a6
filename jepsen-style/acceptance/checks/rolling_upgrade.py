"""Writes go on while each node is replaced by a later version. A node without a common version is rejected."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from typing import Any

import trio

from acceptance.assertions import require, require_time
from acceptance.clients import Probe, Subscriber, background
from acceptance.cluster import Cluster, run_cli, running
from acceptance.load_generator import LoadGenerator
from acceptance.scale import Scale
from lanyinglog.node.handshake import PEER_VERSIONS

LINES_S = 2_000
PAUSE_S_MAX = 2.0
OLD = LEAST, NEWEST = PEER_VERSIONS
NEW, FAR = (LEAST, NEWEST + 1), (NEWEST + 1, NEWEST + 1)
"""Peer versions of today, of a release that knows one more, and of one that has dropped today's."""
_LAUNCH = """
import sys
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.node import handshake
low, high = int(sys.argv.pop(1)), int(sys.argv.pop(1))
handshake.PEER_VERSIONS, FeatureLevel.KNOWN = (low, high), high
from lanyinglog.cli.program import main
main()
"""


def run(scale: Scale) -> dict[str, Any]:
    """Today's code plays two later releases. The check `rollback` upgrades a real one."""
    with running() as cluster:
        return trio.run(_run, cluster, scale)


async def _run(cluster: Cluster, scale: Scale) -> dict[str, Any]:
    load, probe = (
        LoadGenerator(cluster.servers, lines_s=scale.pick(LINES_S, 400)),
        Probe(cluster.servers, pause_s=scale.probe_pause_s),
    )
    subscriber = Subscriber(cluster.servers, [])
    pauses: list[float] = []
    first = (await trio.to_thread.run_sync(cluster.followers))[0]["node"]
    names = [first, *(row["node"] for row in await trio.to_thread.run_sync(cluster.rows) if row["node"] != first)]
    async with background(load.run, probe.run, subscriber.run):
        await probe.wait_more(2)
        await trio.to_thread.run_sync(_replace, cluster, first, FAR)
        await trio.to_thread.run_sync(_wait_refused, cluster, first)
        for name, versions in [*((name, NEW) for name in names), *((name, FAR) for name in names)]:
            if (name, versions) == (first, FAR):
                await trio.to_thread.run_sync(_go_back, cluster, first)  # the node stays down until it is replaced
            await load.wait_sent(load.sent + scale.pick(5 * LINES_S, 40))
            began = trio.current_time()
            await trio.to_thread.run_sync(_replace, cluster, name, versions)
            await trio.to_thread.run_sync(_wait_caught_up, cluster)
            await probe.wait_begun_and_acked(began)
            pauses.append(probe.gap_s(began, trio.current_time()))
            is_brief = pauses[-1] <= scale.time_limit(PAUSE_S_MAX)
            require_time(is_brief, f"writes stopped for {pauses[-1]:.2f} s", last_s=trio.current_time() - began)
        await probe.require_seen([subscriber])
    return {"replaced": len(pauses), "longest pause s": round(max(pauses), 2), "lines": load.sent}


def _replace(cluster: Cluster, name: str, versions: tuple[int, int]) -> None:
    """Stops ``name`` cleanly, and starts it as another version."""
    cluster.stop(name)
    _start(cluster, name, versions)
    _wait_answers(cluster, name)


def _wait_answers(cluster: Cluster, name: str) -> None:
    deadline = time.monotonic() + 15
    while next(row for row in cluster.rows() if row["node"] == name)["role"] == "unreachable":
        require(time.monotonic() < deadline, f"{name} does not answer after its restart")
        time.sleep(0.1)


def _wait_caught_up(cluster: Cluster) -> None:
    """Waits until all nodes have reached the newest seq of now. They are rarely equal, because the load goes on."""
    goal = max(row.get("last_seq") or 0 for row in cluster.rows())
    deadline = time.monotonic() + 20
    while behind := [one for one in cluster.rows() if one["role"] == "unreachable" or one["last_seq"] < goal]:
        require(time.monotonic() < deadline, f"these have not reached seq {goal} within 20 s: {behind}")
        time.sleep(0.1)


def _start(cluster: Cluster, name: str, versions: tuple[int, int]) -> subprocess.Popen[bytes]:
    arguments = [*map(str, versions), "node", "--config", str(cluster.directory / name / "node.toml")]
    with cluster.log_file(name).open("ab") as log:
        return subprocess.Popen(
            [sys.executable, "-c", _LAUNCH, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def _go_back(cluster: Cluster, name: str) -> None:
    """All nodes are new, so the log's level rises. From then on the old version does not start, and says why."""
    arguments = ("log", "info", "--server", cluster.server_list, "--format", "json")
    deadline = time.monotonic() + 15
    while json.loads(run_cli(*arguments).stdout)["level"] < NEW[1]:
        require(time.monotonic() < deadline, "all nodes are new, and the log's level does not rise")
        time.sleep(0.1)
    cluster.stop(name)
    code = _start(cluster, name, OLD).wait(15)
    message = f"this version of lanyinglog supports at most {OLD[1]}: install lanyinglog"
    require(
        code == 1 and message in cluster.log_file(name).read_text(), f"{name} went back to a version that is too old"
    )


def _wait_refused(cluster: Cluster, name: str) -> None:
    """The other nodes must report that ``name`` has no version in common with them, and go on without it."""
    message = f"{name} speaks peer versions {FAR[0]} to {FAR[1]}, the other end {OLD[0]} to {OLD[1]}"
    others = [row["node"] for row in cluster.rows() if row["node"] != name]
    deadline = time.monotonic() + 15
    while not all(message in cluster.log_file(other).read_text() for other in others):
        require(time.monotonic() < deadline, f"not all nodes say that {name} is of a version they do not speak")
        time.sleep(0.1)
