"""An operator's mistake with peers or directories is harmless or refused with its cause, and loses no message.

Each mistake is made on one node, a majority and all, in a cluster with two logs. The cells that `MISTAKES` leaves out
are those that no node can notice (docs/guarantees.md). A quick run has a sample of the cells.
"""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from acceptance.assertions import require
from acceptance.cluster import Cluster, run_cli, running
from acceptance.scale import Scale
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import LocalNode, open_cluster
from lanyinglog.cli.local.member_lists import with_members

HARMLESS = ""
_NO_QUORUM, _LOST = "too many nodes have an empty data directory", "the log has existed before, and no node has it"
MISTAKES = {
    "shorter list": ("node.toml", (HARMLESS, HARMLESS, HARMLESS)),
    "longer list": ("node.toml", (HARMLESS, HARMLESS, HARMLESS)),
    "emptied directory": ("data", (HARMLESS, _NO_QUORUM)),
    "lost data file": ("data/main", (HARMLESS, _NO_QUORUM, _LOST)),
    "lost folder of main": ("data/main", (HARMLESS, _NO_QUORUM, _LOST)),
    "lost folder of a log": ("data/shop", (HARMLESS, _NO_QUORUM, _LOST)),
    "cloned directory": ("data", ("belongs to log 'main' on node",) * 3),
    "another cluster's directory": ("data", ("keep another log", "keep another log")),
}
"""What a mistake changes, and the cause that `doctor` must give for one node, for two and for three."""
QUICK_CELLS = [
    ("shorter list", 1),
    ("emptied directory", 1),
    ("lost folder of a log", 3),
    ("another cluster's directory", 1),
]
TOPICS = ("orders", "shop.orders")
WAIT_S_MAX = 60.0


def run(scale: Scale) -> dict[str, Any]:
    all_cells = [(name, count + 1) for name, (_, causes) in MISTAKES.items() for count in range(len(causes))]
    cells, first_sizes = scale.pick((all_cells, (1, 3)), (QUICK_CELLS, (1,)))
    for first_size in first_sizes:
        with running(nodes=first_size, ports_for=4, logs=1) as cluster:
            trial = _Trial(cluster)
            for name, count in cells:
                trial.try_cell(name, count)
            trial.restore_one_node()
    return {"cells": len(cells) * len(first_sizes)}


class _Trial:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._at = cluster, ("--dir", str(cluster.directory))
        self._acknowledged: dict[str, list[str]] = {topic: [] for topic in TOPICS}
        self._written = 0
        run_cli("log", "create", "shop", "--topics", "shop.>", *self._at)
        for _ in range(3 - cluster.nodes):
            run_cli("cluster", "add", *self._at)
        cluster.nodes = 3
        self._nodes = open_cluster(cluster.directory).members
        self._check_all_go_on()
        for node in self._nodes:
            node.data.rename(node.directory / "own")
        cluster.start()  # another cluster with the same name, secret and addresses
        run_cli("publish", "orders", "staging", *self._at)
        _until("the other cluster has an id", lambda: json.loads(run_cli("log", "info", *self._at).stdout)["era"])
        cluster.stop()
        for node in self._nodes:
            node.data.rename(node.directory / "foreign")
            (node.directory / "own").rename(node.data)

    def try_cell(self, name: str, count: int) -> None:
        (path, causes), victims = MISTAKES[name], self._nodes[:count]
        for node in self._nodes:
            _replace(node.directory / "own", by=node.directory / path)
        for node in victims:
            self._make_mistake(name, node, node.directory / path)
        if cause := causes[count - 1]:
            with self._only(self._nodes):
                _until(f"doctor says {cause!r} for {name} on {count}", lambda: cause in self._problems())
        else:
            with self._only(victims[:1]):
                _until("the node answers", lambda: self._cluster.rows()[0]["role"] != "unreachable")
                self._write(victims[0], timeout_s=2)
            with self._only(self._nodes):  # they are killed while the victims recover
                self._cluster.leader(timeout_s=WAIT_S_MAX)
            self._check_all_go_on()
        for node in victims if cause or path == "node.toml" else ():
            _replace(node.directory / path, by=node.directory / "own")
        if cause:
            self._check_all_go_on()

    def _make_mistake(self, name: str, node: LocalNode, path: Path) -> None:
        if name == "shorter list":
            for table in ("peers", "clients"):
                others = [one.node for one in self._nodes if one != node]
                path.write_text(with_members(path.read_text(), table, {}, others))
        elif name == "longer list":
            path.write_text(with_members(path.read_text(), "peers", {"n4": str(self._nodes[2].peer.shifted(1))}, ()))
        elif name == "lost data file":
            (path / "data.mdb").unlink()
        elif name == "cloned directory":
            _replace(path, by=self._nodes[self._nodes.index(node) - 1].directory / "own")
        elif name == "another cluster's directory":
            _replace(path, by=node.directory / "foreign")
        else:
            shutil.rmtree(path)

    def restore_one_node(self) -> None:
        """Clients and `doctor` must stay with the majority."""
        node, backup = self._nodes[0], str(self._cluster.directory / "backup")
        settings, peers = node.config_file.read_text(), ",".join(f"{one.node}={one.peer}" for one in self._nodes)
        run_cli("backup", backup, "--data", str(node.data))
        node.data.rename(node.directory / "kept")
        run_cli(
            "restore",
            backup,
            "--live",
            "--data",
            str(node.data),
            "--id",
            node.node,
            "--cluster",
            "other",
            "--peers",
            peers,
        )
        node.config_file.write_text(re.sub(r"(?m)^cluster = .*", 'cluster = "other"', settings))
        with self._only(self._nodes):
            _until("doctor sees the majority", lambda: re.search("was restored.*2 of 3 nodes answer", self._problems()))
            self._write(self._nodes[1])
        node.config_file.write_text(settings)
        _replace(node.data, by=node.directory / "kept")
        self._check_all_go_on()

    @contextlib.contextmanager
    def _only(self, nodes: Sequence[LocalNode]) -> Iterator[None]:
        """Starts ``nodes``, and kills all afterwards."""
        with contextlib.ExitStack() as stack:
            for _, process in processes.spawn_tied(list(nodes), stack):
                stack.callback(process.wait)
            stack.callback(self._cluster.kill_all)
            yield

    def _problems(self) -> str:
        lines = run_cli("doctor", *self._at, check=False).stdout.splitlines()
        return "\n".join(line for line in lines if not json.loads(line)["ok"])

    def _write(self, node: LocalNode, *, topics: Sequence[str] = TOPICS, timeout_s: float = WAIT_S_MAX) -> None:
        for topic in topics:
            self._written += 1
            text, options = f"order {self._written}", ("--server", str(node.client), "--timeout", str(timeout_s))
            if run_cli("publish", topic, text, *options, check=timeout_s == WAIT_S_MAX).returncode == 0:
                self._acknowledged[topic].append(text)

    def _check_all_go_on(self) -> None:
        self._cluster.start()
        self._write(self._nodes[0])
        for node in self._nodes:
            for topic, texts in self._acknowledged.items():
                _until(f"{node.node} serves {texts}", partial(_serves, node, topic, texts))
        self._cluster.stop()


def _serves(node: LocalNode, topic: str, texts: list[str]) -> bool:
    url = f"http://{node.web}/v1/messages?filter={topic}&from=first"
    with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=WAIT_S_MAX) as response:
        return [one["payload"] for one in json.load(response)["messages"]] == texts
    return False


def _replace(path: Path, *, by: Path) -> None:
    shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)
    shutil.copytree(by, path) if by.is_dir() else shutil.copy(by, path)


def _until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_S_MAX
    while not holds():
        require(time.monotonic() < deadline, f"not true within {WAIT_S_MAX:g} s: {what}")
        time.sleep(0.2)
