"""The product's supervisor of a node's other logs, on directories in memory, and with processes that do nothing.

Those logs would run the code that all seeds run for ``main``. What is simulated is when a node creates, starts, stops,
renames and deletes them. Directories outlive a node's processes, and also the loss or restore of its ``main``.
"""

from __future__ import annotations

import random
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any

import trio

from lanyinglog.log.routes import admin as routes_admin
from lanyinglog.node.logs import supervisor as log_supervisor
from lanyinglog.node.logs.plan import LogStep
from lanyinglog.node.logs.supervisor import LogSupervisor
from simulator.checkers.logs import LogsChecker
from simulator.cluster.trio_node import TrioNode
from simulator.environment import Environment
from simulator.history import Violation


class LogHost:
    """The other logs of one node. ``directories`` and ``running`` map their names to their ids."""

    def __init__(self, node: TrioNode, checker: LogsChecker) -> None:
        self.node = node
        self.checker = checker
        self.directories: dict[str, str] = {}
        self.running: dict[str, str] = {}
        node.supervise = self._supervise

    async def _supervise(self) -> None:
        self.running = {}  # they have ended with the node
        await _Supervisor(self).run()

    def note(self, what: str, name: str, id: str) -> None:
        """Records a step, before which no process may run on the directory ``name``."""
        self.node.env.count(f"log {what}")
        self.node.env.record("log", ("node", self.node.name), what, name, id)
        if name in self.running:
            detail = f"{name} is {what} on {self.node.name} while a process runs on it"
            raise Violation("a process has its own directory", detail, ("node", self.node.name))


class _Path:
    """The data directory as one process of a node sees it, or the directory ``name`` in it. Its methods replace the
    functions of `node.logs.directories`. They run in a thread, and do nothing if the process has died meanwhile."""

    def __init__(self, host: LogHost, incarnation: int, name: str = "") -> None:
        self._host, self._incarnation, self._name = host, incarnation, name

    def __truediv__(self, name: str) -> _Path:
        return _Path(self._host, self._incarnation, name)

    @property
    def _is_alive(self) -> bool:
        return self._host.node.incarnation == self._incarnation

    def listing(self) -> dict[str, str]:
        return dict(self._host.directories)

    def create(self, id: str) -> None:
        if self._is_alive:
            self._host.note("directory created", self._name, id)
            if self._host.directories.setdefault(self._name, id) != id:
                raise FileExistsError(self._name)

    def delete(self) -> None:
        if self._is_alive:
            host, id = self._host, self._host.directories.pop(self._name)
            host.note("deleted", self._name, id)
            host.checker.check_deleted(host.node.name, self._name, id)

    def set_aside(self, id: str) -> PurePath:
        if self._is_alive:
            host, stored = self._host, self._host.directories.pop(self._name)
            host.note("set aside", self._name, stored)
            host.checker.check_set_aside(host.node.name, self._name, stored)
            host.directories[f"{self._name}~{id}"] = stored
        return PurePath(f"{self._name}~{id}")


class _Supervisor(LogSupervisor):
    def __init__(self, host: LogHost) -> None:
        node = host.node
        config: Any = SimpleNamespace(node=node.name, data=_Path(host, node.incarnation))
        network: Any = SimpleNamespace(handlers={})
        super().__init__(config, node.driver, node.service.reader, node.service.proposer, network, dict)
        self._host, self._incarnation = host, node.incarnation

    def _start(self, step: LogStep, one: Any, nursery: trio.Nursery) -> None:
        host = self._host
        if host.node.incarnation != self._incarnation:
            return  # the node has died, but a shielded task outlives it here
        host.note("started", step.name, step.id)
        if (stored := host.directories.get(step.name)) != step.id:
            detail = f"{host.node.name} starts the log {step.name} ({step.id}) on the directory of {stored}"
            raise Violation("a process has its own directory", detail, ("node", host.node.name))
        host.running[step.name] = step.id
        killed = trio.Event()
        one.process = SimpleNamespace(kill=killed.set)
        nursery.start_soon(self._live, step.name, one, killed, host.running)

    async def _live(self, name: str, one: Any, killed: trio.Event, running: dict[str, str]) -> None:
        """A process takes a while to exit."""
        await killed.wait()
        await trio.sleep(self._host.node.env.rng.choice((0.001, 0.05, 1.2)))
        del running[name]
        one.process = None
        self._pause.cancel()


def replacements(env: Environment) -> list[tuple[object, str, object]]:
    rng = random.Random(f"{env.plan.seed} log ids")
    return [
        (log_supervisor, "log_directories", _Path.listing),
        (log_supervisor, "create_log_directory", _Path.create),
        (log_supervisor, "delete_log_directory", _Path.delete),
        (log_supervisor, "set_aside", _Path.set_aside),
        (routes_admin, "secrets", SimpleNamespace(token_hex=lambda size: rng.randbytes(size).hex())),
    ]
