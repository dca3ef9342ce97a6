"""A cluster of real node processes for one check, which leaves no process or file behind.

It is a directory as ``lanyinglog cluster start`` creates it. `LocalCluster` controls its nodes. This module adds
edges, and turns errors into `Violated`.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil

from acceptance.assertions import Violated, require
from lanyinglog.cli.local import edges, processes
from lanyinglog.cli.local.cluster import open_or_create
from lanyinglog.cli.local.control import LocalCluster
from lanyinglog.cli.local.directory import ProcessError, open_cluster
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.edge.settings import balances_ports
from lanyinglog.errors import Unavailable

START_S_MAX = 30.0
"""How long a starting cluster may make no progress."""
COMMAND_S_MAX = 120.0
POLL_S = 0.05

Row = dict[str, Any]
"""One line of ``cluster status``: a node."""


def run_cli(*arguments: str, timeout_s: float = COMMAND_S_MAX, check: bool = True) -> subprocess.CompletedProcess[str]:
    """Runs the ``lanyinglog`` command. If it fails and ``check`` is true, raises `Violated` with its output."""
    result = subprocess.run(
        command(*arguments), capture_output=True, text=True, timeout=timeout_s, check=False, stdin=subprocess.DEVNULL
    )
    if check:
        require(
            result.returncode == 0,
            f"lanyinglog {' '.join(arguments)} exited with {result.returncode}: {result.stderr.strip()[-2000:]}",
        )
    return result


def command(*arguments: str) -> list[str]:
    """The program's command line, with this interpreter."""
    return [sys.executable, "-m", "lanyinglog", *arguments]


class Cluster:
    """``nodes`` nodes on loopback, with client ports from ``port`` on. Created by `running`."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, *, nodes: int, port: int) -> None:
        self.directory = directory
        self.nodes = nodes
        self.port = port
        self._stack = stack
        self._local = LocalCluster(directory)
        open_or_create(directory, nodes=nodes, port=port)

    @property
    def servers(self) -> list[str]:
        return [f"127.0.0.1:{self.port + i}" for i in range(self.nodes)]

    @property
    def server_list(self) -> str:
        """The value for ``--server``."""
        return ",".join(self.servers)

    def start(self) -> list[Row]:
        """Starts all nodes that are not running. Returns their rows once all of them answer and there is a quorum."""
        try:
            return self._local.start(self._stack, timeout_s=START_S_MAX)
        except (ProcessError, Unavailable) as error:
            raise Violated(f"the cluster did not start: {error}") from error

    def add_edges(self, *process_counts: int) -> list[edges.LocalEdge]:
        """Starts an edge for each of ``process_counts``, with that many processes where the kernel allows it."""
        added = edges.set_edge_count(open_cluster(self.directory), len(process_counts))
        for edge, count in zip(added, process_counts, strict=True):
            with edge.config_file.open("a") as settings:
                settings.write(f"processes = {count if balances_ports() else 1}\n")
        self.start_edges()
        return added

    def start_edges(self) -> None:
        """Starts the edges that are not running, and returns when they listen."""
        cluster = open_cluster(self.directory)
        try:
            with processes.tie(self._stack) as tied:
                started = edges.start_edges(cluster, edges.edges_of(cluster), tied=tied)
            for _, process in started:
                self._stack.callback(process.wait)
            edges.wait_until_serving(started, timeout_s=START_S_MAX)
        except (ProcessError, Unavailable) as error:
            raise Violated(f"the edges did not start: {error}") from error

    @contextlib.contextmanager
    def frozen(self, targets: Sequence[psutil.Process]) -> Iterator[None]:
        """Keeps ``targets`` stopped by SIGSTOP during the block."""
        try:
            for process in targets:
                self.pause(process.pid)
            yield
        finally:
            for process in targets:
                self.resume(process.pid)

    @contextlib.contextmanager
    def starting(self) -> Iterator[None]:
        """Runs `start` concurrently with the block, which can watch the nodes catch up."""
        with ThreadPoolExecutor(1) as pool:
            started = pool.submit(self.start)
            yield
            started.result()

    def stop(self, *names: str) -> None:
        """Stops the nodes ``names`` cleanly, or all."""
        self._local.stop(*names)

    def rows(self) -> list[Row]:
        """The current status of each node."""
        return self._local.rows()

    def leader(self, *, timeout_s: float = 15.0) -> Row:
        """The leader's row, once a majority follows it."""
        try:
            return self._local.leader(timeout_s=timeout_s)
        except Unavailable as error:
            raise Violated(error.message) from error

    def followers(self) -> list[Row]:
        """All rows but the leader's."""
        leader = self.leader()["node"]
        return [row for row in self.rows() if row["node"] != leader]

    def kill(self, row: Row, number: signal.Signals = signal.SIGKILL) -> None:
        """Sends a fatal signal to a node. Unlike `LocalCluster.kill`, it waits until the process's last thread ends."""
        end_all([psutil.Process(row["pid"])], number)

    def kill_all(self) -> None:
        """Kills every process that uses this cluster's directory, with SIGKILL."""
        _end_processes(self)

    def pause(self, pid: int) -> None:
        """SIGSTOP."""
        self._local.pause(pid)

    def resume(self, pid: int) -> None:
        """SIGCONT."""
        self._local.resume(pid)

    def wait_converged(self, *, timeout_s: float) -> list[Row]:
        """The rows, once all nodes answer with the same last seq. Raises `Violated` after ``timeout_s``."""
        deadline = time.monotonic() + timeout_s
        while True:
            rows = self.rows()
            if all(row["role"] != "unreachable" for row in rows) and len({row["last_seq"] for row in rows}) == 1:
                return rows
            require(time.monotonic() < deadline, f"the nodes did not converge within {timeout_s:g} s: {rows}")
            time.sleep(POLL_S)

    def data_file(self, node: str) -> Path:
        """The data file of a node's log."""
        return self.directory / node / "data" / "main" / "data.mdb"

    def log_file(self, node: str) -> Path:
        """The file with a node's log lines."""
        return self.directory / node / "node.log"


def family_of(edge: edges.LocalEdge) -> list[psutil.Process]:
    """The processes of a running edge."""
    return [parent := psutil.Process(processes.running_pid(edge.data)), *parent.children()]


def memory_bytes(pid: int) -> int:
    """The resident memory of a process, without mapped files such as the database."""
    memory = psutil.Process(pid).memory_info()
    return int(memory.rss - memory.shared)


@contextlib.contextmanager
def running(
    *, nodes: int = 3, ports_for: int = 0, edges: int = 0, logs: int = 0, started: bool = True
) -> Iterator[Cluster]:
    """A new cluster, with ports reserved for ``ports_for`` nodes if that is more, and for ``edges`` and further
    ``logs``. However the block ends, its processes and its directory are removed."""
    with contextlib.ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="lanyinglog-check-"))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        port = reserve_cluster_ports(stack, nodes=max(nodes, ports_for), edges=edges, logs=logs)
        cluster = Cluster(directory, stack, nodes=nodes, port=port)
        try:
            if started:
                cluster.start()
            yield cluster
        except Exception:
            for log in sorted(directory.glob("*/*.log")):
                print(f"--- {log.parent.name}: the last lines of its log\n{_tail(log)}", file=sys.stderr)
            raise
        finally:
            cluster.kill_all()


def _end_processes(cluster: Cluster) -> None:
    """Kills every process that was started with a file in this cluster's directory."""
    mine = str(cluster.directory)
    end_all(
        [
            process
            for process in psutil.process_iter(["cmdline"])
            if any(mine in argument for argument in process.info["cmdline"] or ())
        ]
    )


def end_all(targets: Sequence[psutil.Process], number: signal.Signals = signal.SIGKILL) -> None:
    """Sends a signal that ends ``targets``, and returns when they are gone."""
    for process in targets:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)
    deadline = time.monotonic() + COMMAND_S_MAX
    while any(_is_alive(process) for process in targets):
        require(time.monotonic() < deadline, f"{targets} did not end within {COMMAND_S_MAX:g} s")
        time.sleep(POLL_S)


def _is_alive(process: psutil.Process) -> bool:
    """Whether any of its threads still runs. A zombie has exited, even if nobody has reaped it yet."""
    try:
        return process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
    except psutil.NoSuchProcess:
        return False


def _tail(log: Path, lines: int = 15) -> str:
    return "\n".join(log.read_text(errors="replace").splitlines()[-lines:])
