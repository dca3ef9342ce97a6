"""The node processes of a run: starts, stops, signals and queries them.

Every stop by the suite is marked, so that a node that exits by itself is detected (`Cluster.exits`). That is an
anomaly, unless the fault allows it.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import secrets
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import anyio

from lanyinglog.cli.local.processes import TIE_VARIABLE, node_environment
from lanyinglog.client.network.connection import NodeConnection, ask_status
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.timing import Timing
from lanyinglog.errors import LanyingError
from lanyinglog.net.address import Address
from lanyinglog.wire.requests import DEFAULT_LOG
from suite import liveness
from suite.disks import Disk
from suite.liveness import Pending, Stall
from suite.topology import Namespaces, NodeAddresses, shifted

ASK_S = 0.5
STOP_S = 40.0
BEHIND_MAX = 50
"""Under load a follower is never quite up to date."""
LAUNCHER = Path(__file__).with_name("node_launcher.py")


@dataclass(frozen=True, slots=True)
class UnexpectedExit:
    """The exit of a node that the suite did not stop."""

    node: str
    at_ns: int
    code: int


class Node:
    """One node: its addresses, its disk and, while it runs, its process."""

    def __init__(self, addresses: NodeAddresses, directory: Path, disk: Disk) -> None:
        self.name = addresses.node
        self.addresses = addresses
        self.directory = directory
        self.disk = disk
        self.process: subprocess.Popen[bytes] | None = None
        self.paused = False
        self.may_exit = False
        """Whether its process may end by itself, because its disk is damaged or broken."""
        self.being_stopped = False
        """Whether the suite is stopping its process."""
        self.is_joining = False
        """Whether it is new, and not a member yet."""

    @property
    def log_file(self) -> Path:
        return self.directory / "node.log"

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None


class Cluster:
    """The real node processes of a run. All methods block."""

    def __init__(
        self,
        topology: Sequence[NodeAddresses],
        directory: Path,
        disks: dict[str, Disk],
        namespaces: Namespaces | None,
        defect: str | None,
        *,
        spares: int = 0,
        mqtt: bool = False,
        http: bool = False,
    ) -> None:
        all_nodes = {
            addresses.node: Node(addresses, directory / addresses.node, disks[addresses.node]) for addresses in topology
        }
        self.all_nodes = all_nodes
        """All nodes that are members, may become members (the last ``spares`` of ``topology``), or were members."""
        members = len(all_nodes) - spares
        self.nodes = dict(list(all_nodes.items())[:members])
        """The members, and one that is about to join. This map is replaced and never changed, because faults read
        it."""
        self._spares = list(all_nodes.values())[members:]
        self.memberships = [(time.monotonic_ns(), frozenset(self.nodes))]
        """The members, each set with the time from which it was valid (ns of the monotonic clock)."""
        self.namespaces = namespaces
        self.log_offsets = topology[0].log_offsets
        self.logs: dict[str, int] = {}
        """The port offset of each log besides ``main`` that has been created."""
        self._has_mqtt, self._has_http = mqtt, http
        self._defect = defect or "-"
        self._tie, self._tie_held = os.pipe()
        # A node ends with the thread that started it, and the threads of faults end soon.
        self._starter = ThreadPoolExecutor(max_workers=1)
        self._lock = threading.RLock()
        """Held while a node is started or ended, or its end is noticed, because each fault has its own thread."""
        self.exits: list[UnexpectedExit] = []
        self.standstill_s = liveness.standstill_s(defect)
        self.stalls: list[Stall] = []
        """All waits of the run that were given up."""
        secret = directory / "cluster.secret"
        secret.touch(0o600)
        secret.write_text(secrets.token_hex(32))
        for node in all_nodes.values():
            self._write_routes(node)

    @property
    def names(self) -> list[str]:
        return list(self.nodes)

    @property
    def majority(self) -> int:
        return len(self.nodes) // 2 + 1

    def _write_routes(self, node: Node) -> None:
        routes = {
            _text(shifted(self.all_nodes[other].addresses.peer, offset)): shifted(proxy, offset)
            for other, proxy in node.addresses.proxies.items()
            for offset in (0, *self.log_offsets)
        }
        for other, proxy in node.addresses.request_proxies.items():
            routes[_text(self.all_nodes[other].addresses.client)] = proxy
        (node.directory / "routes.json").write_text(json.dumps(routes))

    def client_routes(self) -> dict[str, tuple[str, int]]:
        """The proxy for each client address of each log."""
        return {
            _text(shifted(node.addresses.client, offset)): shifted(node.addresses.client_proxy, offset)
            for node in self.all_nodes.values()
            for offset in (0, *self.log_offsets)
        }

    def _write_settings(self, node: Node) -> None:
        """Writes the node's configuration file, with the current members."""
        addresses = node.addresses
        lines = [
            f'node = "{node.name}"',
            'data = "data"',
            f'client_listen = "{_text(addresses.client)}"',
            f'peer_listen = "{_text(addresses.peer)}"',
            f'mqtt_listen = "{_text(addresses.mqtt) if self._has_mqtt else "off"}"',
            f"web_behind_proxy = {'true' if self.namespaces else 'false'}",
            'cluster = "suite"',
            'secret_file = "../cluster.secret"',
            f"i_accept_an_open_unencrypted_port = {'true' if self.namespaces else 'false'}",
            f"join = {'true' if node.is_joining else 'false'}",
        ]
        if self._has_http:
            lines.append(f'web_listen = "{_text(addresses.http)}"')
        lines += ["", "[peers]", *(f'{name} = "{_text(member.addresses.peer)}"' for name, member in self.nodes.items())]
        (node.directory / "node.toml").write_text("\n".join(lines) + "\n")

    # ----------------------------------------------------------------------------------------------- start and stop
    def start(self, name: str) -> None:
        """Starts the node if it does not run, and returns at once."""
        node = self.nodes[name]
        with self._lock:
            if not node.running:
                self._spawn(node)

    def _spawn(self, node: Node) -> None:
        self._write_settings(node)
        prefix = self.namespaces.prefix(node.name) if self.namespaces else []
        arguments = ["node", "--config", str(node.directory / "node.toml")]
        node.process = self.launch(arguments, node.log_file, prefix=prefix, environment=node.disk.environment())
        node.paused = False

    def launch(
        self,
        arguments: Sequence[str],
        log_file: Path,
        *,
        prefix: Sequence[str] = (),
        environment: Mapping[str, str] = {},
    ) -> subprocess.Popen[bytes]:
        """Starts ``lanyinglog`` with ``arguments`` by `LAUNCHER`, whose files are beside ``log_file``."""
        directory = log_file.parent
        files = [str(directory / "clock"), str(directory / "routes.json")]
        command = [sys.executable, "-P", str(LAUNCHER), *files, self._defect, "--", *arguments]
        environment = {**node_environment(os.environ), **environment, TIE_VARIABLE: str(self._tie)}
        with log_file.open("ab") as log:
            spawn = partial(
                subprocess.Popen,
                [*prefix, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=directory,
                env=environment,
                start_new_session=True,
                pass_fds=(self._tie,),
            )
            return self._starter.submit(spawn).result()

    def kill(self, name: str) -> None:
        """SIGKILL; returns when the process is gone."""
        node = self.nodes[name]
        process = self._begin_stop(node)
        if process is not None:
            process.kill()
            process.wait()
            self._mark_stopped(node)
        node.paused = False

    def _begin_stop(self, node: Node) -> subprocess.Popen[bytes] | None:
        """Marks the node's coming exit as expected. Returns its process, or None if it has already exited."""
        with self._lock:
            if not node.being_stopped:
                self.detect_exits()
            node.being_stopped = node.process is not None
            return node.process

    def _mark_stopped(self, node: Node) -> None:
        """Notes that the node is down, after `_begin_stop`."""
        with self._lock:
            node.process = None
            node.being_stopped = False

    def stop(self, name: str) -> None:
        """Sends SIGTERM, and SIGKILL after a standstill, which is recorded as an unexpected exit."""
        node = self.nodes[name]
        self.resume(name)
        process = self._begin_stop(node)
        if process is None:
            return
        code = self.terminate(name, process)
        if code not in (0, -signal.SIGTERM) and not node.may_exit:  # SIGTERM came before it could handle the signal
            self.exits.append(UnexpectedExit(name, time.monotonic_ns(), code))
        self._mark_stopped(node)

    def terminate(self, name: str, process: subprocess.Popen[bytes]) -> int:
        """Sends SIGTERM, and SIGKILL if need be. Returns the exit code, or 0 if a starved process was killed."""
        process.terminate()
        stall = liveness.wait(lambda: Pending(f"{name} has not stopped") if process.poll() is None else None, STOP_S)
        process.kill()
        code = process.wait()
        if stall is None or stall.is_violation:
            return code
        self.stalls.append(stall)
        return 0

    def pause(self, name: str) -> None:
        """SIGSTOP."""
        self._signal(name, signal.SIGSTOP)
        self.nodes[name].paused = True

    def resume(self, name: str) -> None:
        """SIGCONT."""
        self._signal(name, signal.SIGCONT)
        self.nodes[name].paused = False

    def _signal(self, name: str, number: signal.Signals) -> None:
        process = self.nodes[name].process
        if process is not None and process.poll() is None:
            process.send_signal(number)

    def detect_exits(self) -> None:
        """Records the nodes that have exited by themselves."""
        with self._lock:
            for node in self.nodes.values():
                if node.being_stopped or node.process is None or (code := node.process.poll()) is None:
                    continue
                node.process = None
                node.paused = False
                if not node.may_exit:
                    self.exits.append(UnexpectedExit(node.name, time.monotonic_ns(), code))

    def cut_power(self, names: Sequence[str], rng: random.Random) -> int:
        """Cuts the power of ``names`` at the same moment. Returns how many blocks were lost; the nodes are down
        then."""
        running = [name for name in names if self._begin_stop(self.nodes[name]) is not None]
        for name in running:
            self._signal(name, signal.SIGKILL)
        lost = 0
        for name in running:
            self.kill(name)
            share = rng.choice((1.0, 1.0, 0.5))
            lost += self.nodes[name].disk.cut_power(rng, share=share)
        return lost

    # ------------------------------------------------------------------------------------------------ membership
    def add_node(self) -> Node | None:
        """Starts a new node that waits to become a member. None if there is none left, because a name is used only
        once."""
        with self._lock:
            if not self._spares:
                return None
            node = self._spares.pop(0)
            node.is_joining = True
            self._set_members(self.nodes | {node.name: node})
            self._spawn(node)
            return node

    def remove_node(self, name: str) -> None:
        """Kills a node and wipes its disk. Its name is not used again."""
        self.kill(name)
        with self._lock:
            self._set_members({one: node for one, node in self.nodes.items() if one != name})
        self.all_nodes[name].disk.wipe()

    def _set_members(self, nodes: dict[str, Node]) -> None:
        self.nodes = nodes
        self.memberships.append((time.monotonic_ns(), frozenset(nodes)))

    # -------------------------------------------------------------------------------------------------- status
    def statuses(self, log: str = DEFAULT_LOG) -> dict[str, dict[str, Any]]:
        """The status of ``log`` at each node that answers, by name."""
        return self._ask([name for name, node in self.nodes.items() if node.running and not node.paused], log)

    def _ask(self, names: Sequence[str], log: str = DEFAULT_LOG) -> dict[str, dict[str, Any]]:
        """The status of each of ``names`` that answers. Each is queried directly, without discovery."""
        answers: dict[str, dict[str, Any]] = {}

        async def ask_one(name: str) -> None:
            with anyio.move_on_after(ASK_S), contextlib.suppress(ConnectionLost, LanyingError):
                address = shifted(self.all_nodes[name].addresses.client, self.logs.get(log, 0))
                link = await NodeConnection.open(Address(*address), Timing())
                try:
                    answers[name] = dict(await ask_status(link, log))
                finally:
                    await link.aclose()

        async def ask_all() -> None:
            async with anyio.create_task_group() as tasks:
                for name in names:
                    tasks.start_soon(ask_one, name)

        anyio.run(ask_all)
        return answers

    def leader(self) -> str | None:
        """The node that claims to lead in the newest term, or None."""
        leading = [one for one in self.statuses().values() if one["role"] == "leader"]
        return max(leading, key=lambda one: int(one["term"]))["node"] if leading else None

    def wait_ready(self, names: Sequence[str], *, timeout_s: float, log: str = DEFAULT_LOG) -> None:
        """Returns when all of ``names`` answer, or after ``timeout_s``, because faults may hit them meanwhile."""
        deadline = time.monotonic() + timeout_s
        waiting = list(names)
        while waiting and time.monotonic() < deadline:
            answering = self._ask(waiting, log)
            waiting = [name for name in waiting if name not in answering]
            time.sleep(0.02)

    def wait_converged(self, log: str = DEFAULT_LOG) -> Stall | None:
        """Waits until all nodes run, one leads, and all have applied the same entries."""

        def look() -> Pending | None:
            self.detect_exits()
            rows = self.statuses(log)
            silent = sorted(set(self.nodes) - rows.keys())
            applied = {(row["commit"], row["applied"], row["last_seq"]) for row in rows.values()}
            if not silent and len(applied) == 1 and any(row["role"] == "leader" for row in rows.values()):
                return None
            seen = [f"{name} is {row['role']} at entry {row['applied']}" for name, row in rows.items()]
            seen += [f"{name} is silent" for name in silent]
            marks = {f"{name} answers": 1.0 for name in rows} | snapshot_marks(rows)
            if not silent:  # only the slowest counts, because the others may go on without it for ever
                marks["applied"] = min(row["applied"] for row in rows.values())
            return Pending(f"the nodes of {log} do not agree ({', '.join(seen)})", marks)

        return liveness.wait(look, self.standstill_s)

    def close(self) -> None:
        """Ends all processes."""
        for node in self.all_nodes.values():
            if node.process is not None:
                node.process.kill()
                node.process.wait()
                node.process = None
            node.disk.close()
        self._starter.shutdown()
        with contextlib.suppress(OSError):
            os.close(self._tie_held)
            os.close(self._tie)


def has_nearly_all(status: Mapping[str, Any], statuses: Mapping[str, Mapping[str, Any]]) -> bool:
    """Whether a node lacks at most `BEHIND_MAX` of a leader's committed entries."""
    commits = [row["commit"] for row in statuses.values() if row["role"] == "leader"]
    return bool(commits) and status["applied"] + BEHIND_MAX >= max(commits)


def snapshot_marks(statuses: Mapping[str, Mapping[str, Any]]) -> dict[str, float]:
    """The progress of the nodes that apply nothing, because they are receiving a snapshot."""
    peers = [item for row in statuses.values() for item in row["peers"].items()]
    return {f"snapshot for {name}": peer["snapshot"] for name, peer in peers if peer["snapshot"]}


def _text(address: tuple[str, int]) -> str:
    return f"{address[0]}:{address[1]}"
