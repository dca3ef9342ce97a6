"""The edges of a run. They run beside the clients, and reach the nodes over the clients' links, with their faults.

Every second edge has two processes that serve, under a parent that relays the feed.
"""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from lanyinglog.cli.local.ports import reserve_ports
from lanyinglog.edge.settings import balances_ports
from suite import liveness
from suite.cluster import Cluster, UnexpectedExit
from suite.liveness import Pending, Stall

HOST = "127.0.0.1"


@dataclass(slots=True)
class Edge:
    """``process`` is None while the suite keeps it down."""

    name: str
    directory: Path
    client: tuple[str, int]
    mqtt: tuple[str, int]
    http: tuple[str, int]
    processes: int
    process: subprocess.Popen[bytes] | None = None

    @property
    def log_file(self) -> Path:
        return self.directory / "edge.log"

    def family(self) -> list[psutil.Process]:
        """Its processes, the parent first."""
        with suppress(psutil.NoSuchProcess):
            if (process := self.process) is not None:
                return [parent := psutil.Process(process.pid), *parent.children()]
        return []


class Edges:
    """``count`` edges of ``cluster``, possibly none. ``exits`` has those that ended by themselves."""

    def __init__(self, cluster: Cluster, directory: Path, count: int, *, mqtt: bool, http: bool) -> None:
        self._cluster, self._has_mqtt, self._has_http = cluster, mqtt, http
        self._ports = ExitStack()
        self._lock = threading.RLock()
        self.all: dict[str, Edge] = {}
        self.exits: list[UnexpectedExit] = []
        for number in range(1, count + 1):
            name, port = f"e{number}", reserve_ports(self._ports, (0, 1, 2))
            processes = 2 if number % 2 == 0 and balances_ports() else 1
            addresses = (HOST, port), (HOST, port + 1), (HOST, port + 2)
            edge = self.all[name] = Edge(name, directory / name, *addresses, processes)
            edge.directory.mkdir()
            (edge.directory / "clock").write_bytes(bytes(8))
            (edge.directory / "routes.json").write_text(json.dumps(cluster.client_routes()))

    def _write_settings(self, edge: Edge) -> None:
        settings = {
            "name": edge.name,
            "servers": ["{}:{}".format(*node.addresses.client) for node in self._cluster.nodes.values()],
            "client_listen": "{}:{}".format(*edge.client),
            "mqtt_listen": "{}:{}".format(*edge.mqtt) if self._has_mqtt else "off",
            "processes": edge.processes,
            "secret_file": "../cluster.secret",
            "i_accept_an_open_unencrypted_port": self._cluster.namespaces is not None,
        }
        if self._has_http:
            settings["web_listen"] = "{}:{}".format(*edge.http)
        lines = [f"{key} = {json.dumps(value)}\n" for key, value in settings.items()]
        (edge.directory / "edge.toml").write_text("".join(lines))

    def start(self, name: str) -> None:
        """Starts the edge if it does not run, and returns at once."""
        edge = self.all[name]
        with self._lock:
            if edge.process is None:
                self._write_settings(edge)
                edge.process = self._cluster.launch(["edge", "--config", "edge.toml"], edge.log_file)

    def start_all(self) -> Stall | None:
        """Starts all that do not run, and waits until they listen."""
        for name in self.all:
            self.start(name)

        def look() -> Pending | None:
            silent = [name for name in self.all if not self.wait_ready(name, timeout_s=liveness.LOOK_S)]
            return Pending(f"not listening: {', '.join(silent)}", {"edges": -len(silent)}) if silent else None

        return liveness.wait(look, self._cluster.standstill_s)

    def wait_ready(self, name: str, *, timeout_s: float) -> bool:
        """Waits until the edge listens, which it does once it has a feed."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            with suppress(OSError), socket.create_connection(self.all[name].client, timeout=1):
                return True
            time.sleep(0.05)
        return False

    def kill(self, name: str) -> None:
        """Sends SIGKILL to all its processes, and returns when they are gone."""
        edge = self.all[name]
        with self._lock:
            self.restart_exited()
            family, process, edge.process = edge.family(), edge.process, None
        signal_all(family, signal.SIGKILL)
        if process is not None:
            process.wait()
        while any(map(_is_running, family)):
            time.sleep(0.01)

    def restart_exited(self) -> None:
        """Records and restarts the edges that have exited by themselves."""
        with self._lock:
            for edge in self.all.values():
                if edge.process is not None and (code := edge.process.poll()) is not None:
                    self.exits.append(UnexpectedExit(edge.name, time.monotonic_ns(), code))
                    edge.process = None
                    self.start(edge.name)

    def stop_all(self) -> None:
        """Sends SIGTERM. An edge that does not exit with 0 is recorded in ``exits``."""
        for edge in self.all.values():
            if edge.process is not None:
                family = edge.family()
                if code := self._cluster.terminate(edge.name, edge.process):
                    self.exits.append(UnexpectedExit(edge.name, time.monotonic_ns(), code))
                signal_all(family, signal.SIGKILL)
                edge.process = None

    def close(self) -> None:
        for edge in self.all.values():
            signal_all(edge.family(), signal.SIGKILL)
            if edge.process is not None:
                edge.process.wait()
        self._ports.close()


def signal_all(processes: list[psutil.Process], number: signal.Signals) -> None:
    """Signals those of ``processes`` that still exist."""
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)


def _is_running(process: psutil.Process) -> bool:
    try:
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False
