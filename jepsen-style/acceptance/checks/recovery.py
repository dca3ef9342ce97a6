"""The manual's commands rescue a diverged node and restore a cluster with TLS, while clients go on publishing.

The commands are read from the manual, and only their example paths and addresses are replaced.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import lanyinglog.sync
from acceptance.assertions import Violated, require
from acceptance.cluster import COMMAND_S_MAX, Cluster, run_cli, running
from acceptance.production.deployment import wait_until
from acceptance.scale import Scale
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import LocalNode, open_cluster

MANUAL = Path(__file__).resolve().parents[3] / "docs"
FORK_ATTEMPTS_MAX = 8
ONLY_ON_ONE_NODE = ["lost 1", "lost 2", "lost 2"]
ON_BOTH_SIDES = "sent again"
PUBLISH_PAUSE_S = 0.02


def run(scale: Scale) -> dict[str, Any]:
    for _ in range(FORK_ATTEMPTS_MAX):
        with running() as cluster:
            if _fork(cluster):
                rescued = _rescue(cluster)
                break
    else:
        raise Violated("the two sides never had leaders in the same term")
    with running(started=False) as place:
        return {"messages after the rescue": rescued, "messages after the restore": _restore_with_tls(place)}


def _fork(cluster: Cluster) -> bool:
    """Reverts the disk of n2. Returns whether both sides wrote in the same term, so that Raft notices nothing."""
    first, second, third = open_cluster(cluster.directory).members
    run_cli("table", "put", "balances", "anna", "7", "--server", cluster.server_list)
    cluster.wait_converged(timeout_s=COMMAND_S_MAX)
    cluster.kill_all()
    snapshot = shutil.copytree(second.data, second.directory / "snapshot")
    term = _publish_at(cluster, [first, second], [*ONLY_ON_ONE_NODE, ON_BOTH_SIDES])
    shutil.rmtree(second.data)
    snapshot.rename(second.data)
    return _publish_at(cluster, [second, third], [ON_BOTH_SIDES]) == term


def _publish_at(cluster: Cluster, nodes: list[LocalNode], texts: list[str]) -> tuple[int, int]:
    """Runs only ``nodes``, stores ``texts`` in one entry, and returns the term and the index that they have reached."""
    with ExitStack() as stack:
        for _, process in processes.spawn_tied(nodes, stack):
            stack.callback(process.wait)
        stack.callback(cluster.kill_all)
        with lanyinglog.sync.connect(cluster.servers, timeout=COMMAND_S_MAX) as client:
            client.publish_many("orders", texts)
        leader = cluster.leader()
        return leader["term"], leader["applied"]


def _rescue(cluster: Cluster) -> int:
    odd = open_cluster(cluster.directory).members[0]
    cluster.start()
    wait_until(lambda: not list(odd.data.glob("main/diverged-*")) and "n1 has not found that it differs")
    run_cli("cluster", "transfer", "--to", odd.node, "--server", cluster.server_list, check=False)
    wait_until(lambda: cluster.leader()["node"] == odd.node and "n1 goes on leading")
    save, publish = _commands("operations.md", "Diverged nodes")
    acknowledged = [*ONLY_ON_ONE_NODE, ON_BOTH_SIDES]
    with running(nodes=1, started=False) as side, _publishing(cluster.server_list, acknowledged) as await_progress:
        await_progress()
        wait_until(lambda: len(_differences(cluster)) < 2 and "doctor lacks a finding")
        differences = _differences(cluster)
        require({row["node"] for row in differences} == {odd.node}, f"doctor says {differences}")
        [seq] = re.findall(r"from seq (\d+)", str(differences))
        values = {"/var/lib/lanyinglog": odd.data, "7440": side.port, "812": seq, "log2:7420": cluster.servers[1]}
        cluster.stop(odd.node)
        _run_commands(save, values, side.directory)
        shutil.rmtree(odd.data)
        cluster.start()
        _run_commands(publish, values, side.directory)
        require(ON_BOTH_SIDES in (side.directory / "doubtful.jsonl").read_text(), "a repeat is not set aside")
        await_progress()
    require(not _differences(cluster), "doctor still finds a difference")
    stored, expected = Counter(_stored(cluster.directory)), Counter(acknowledged)
    require(stored == expected, f"lost: {expected - stored}; stored twice: {stored - expected}")
    return stored.total()


def _restore_with_tls(place: Cluster) -> int:
    """``place`` gives only its ports and its directory."""
    old, new, drill, backup = (place.directory / name for name in ("old", "new", "drill", "backup"))
    [commands] = _commands("backup.md", "Into a cluster from `init`")
    [hosts] = re.findall(r"--hosts (\S+)", commands)
    run_cli("init", "--dir", str(old), "--hosts", hosts, "--port", str(place.port))
    run_cli("cert", "issue", "shop", "--dir", str(old))
    run_cli("cluster", "start", "--dir", str(old), "--no-pusher")
    run_cli("key", "add", "cert:shop", "--publish", ">", "--dir", str(old))
    tls = ssl.create_default_context(cafile=old / "ca.pem")
    tls.load_cert_chain(old / "shop.pem", old / "shop.key")
    acknowledged: list[str] = []
    with _publishing(place.servers[0], acknowledged, tls) as await_progress:
        await_progress()
        backed_up = len(acknowledged)
        run_cli("backup", str(backup), "--dir", str(old))
        run_cli("cluster", "stop", "--dir", str(old))
        stopped = len(acknowledged)
        values = {"OLD": old, "NEW": new, "/backups/monday": backup, hosts: f"{hosts} --port {place.port}"}
        warnings = _run_commands(commands, values, place.directory)
        require("new CA" not in warnings, f"restore warns although the CA is kept: {warnings}")
        await_progress()
    stored = _stored(new)
    require(len(set(stored)) == len(stored), "a message is stored twice")
    lost = {*acknowledged[:backed_up], *acknowledged[stopped:]} - set(stored)
    require(not lost, f"lost: {lost}")
    run_cli("init", "--dir", str(drill), "--cluster", "drill", "--hosts", hosts, "--port", str(place.port))
    require(
        "new CA" in run_cli("restore", str(backup), "--drill", "--dir", str(drill)).stderr,
        "restore is silent on a new CA",
    )
    return len(stored)


@contextmanager
def _publishing(
    servers: str, acknowledged: list[str], tls: ssl.SSLContext | None = None
) -> Iterator[Callable[[], None]]:
    """One client publishes during the block, which gets a function that waits for twenty more acknowledgements."""
    stop = threading.Event()

    def publish() -> None:
        with lanyinglog.sync.connect(servers, tls=tls, timeout=COMMAND_S_MAX) as client:
            while not stop.wait(PUBLISH_PAUSE_S):
                text = f"order {len(acknowledged)}"
                client.publish("orders", text)
                acknowledged.append(text)

    def await_progress() -> None:
        goal = len(acknowledged) + 20
        wait_until(lambda: len(acknowledged) < goal and not publisher.done() and "the client makes no progress")

    with ThreadPoolExecutor(1) as pool:
        publisher = pool.submit(publish)
        try:
            yield await_progress
        finally:
            stop.set()
        publisher.result()


def _commands(page: str, heading: str) -> list[str]:
    section = (MANUAL / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"```\w*\n(.*?)```", section, re.DOTALL)


def _run_commands(commands: str, values: Mapping[str, object], directory: Path) -> str:
    """Runs ``commands`` with ``values`` in place of the manual's examples, and returns their warnings."""
    script = re.sub("|".join(map(re.escape, values)), lambda example: str(values[example[0]]), commands)
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(
        ["sh", "-ec", script], cwd=directory, env=environment, capture_output=True, text=True, timeout=COMMAND_S_MAX
    )
    require(done.returncode == 0, f"{script} exited with {done.returncode}: {done.stderr}")
    return done.stderr


def _differences(cluster: Cluster) -> list[dict[str, Any]]:
    rows = map(json.loads, run_cli("doctor", "--server", cluster.server_list, check=False).stdout.splitlines())
    return [row for row in rows if row["check"] in ("history", "state") and not row["ok"]]


def _stored(directory: Path) -> list[str]:
    return run_cli(
        "subscribe", "orders", "--until", "last", "--format", "raw", "--dir", str(directory)
    ).stdout.splitlines()
