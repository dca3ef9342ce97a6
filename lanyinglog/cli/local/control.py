"""`LocalCluster`, with which a test or a check starts, stops and disturbs the nodes of a cluster directory.

It calls the functions behind ``cluster start``, ``stop`` and ``status``, because each command would cost 0.5 s of CPU
time to start. Its methods block, and may be called from a thread that runs an event loop.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TypeVar

from lanyinglog.cli import survey
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.cluster import idle_members, wait_until_up
from lanyinglog.cli.local.directory import LocalNode, open_cluster
from lanyinglog.diagnostics.reports import EdgeRow, NodeRow
from lanyinglog.errors import Unavailable

T = TypeVar("T")
_POLL_S = 0.05


class LocalCluster:
    """The nodes of the cluster in ``directory``. Each method reads the members again, because they may change.

    A node that does not answer within ``answer_s`` counts as unreachable.
    """

    def __init__(self, directory: Path, *, answer_s: float = survey.ANSWER_S) -> None:
        self.directory = directory
        self._answer_s = answer_s
        self._paused: set[int] = set()

    def start(self, stack: ExitStack, *, timeout_s: float) -> Sequence[NodeRow | EdgeRow]:
        """Starts the nodes that are not running, and returns the rows when all have caught up.

        The nodes end when ``stack`` is closed, or with this process. Raises `ProcessError` if a node exits, and
        `Unavailable` after ``timeout_s`` without progress.
        """
        cluster = open_cluster(self.directory)
        started = processes.spawn_tied(idle_members(cluster), stack)
        for _, process in started:
            stack.callback(process.wait)
            stack.callback(process.kill)
        return in_thread(lambda: wait_until_up(cluster, started, timeout_s=timeout_s))

    def stop(self, *names: str) -> None:
        """Stops the nodes ``names`` cleanly, or all. It first resumes what is paused, which a leader may wait for."""
        for pid in list(self._paused):
            self.resume(pid)
        processes.stop(self._members(names))

    def kill(self, *names: str) -> None:
        """Kills the nodes ``names``, or all, with SIGKILL. Returns when they have released their data."""
        members = self._members(names)
        processes.kill(members)
        processes.stop(members)  # this only waits

    def pause(self, pid: int) -> None:
        """Freezes a process with SIGSTOP. It takes a pid, because a node has several processes, and so has an edge."""
        os.kill(pid, signal.SIGSTOP)
        self._paused.add(pid)

    def resume(self, pid: int) -> None:
        """Lets a paused process go on, if it still exists."""
        self._paused.discard(pid)
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)

    def rows(self) -> list[NodeRow]:
        """The current status of each node in ``main``."""
        return in_thread(lambda: survey.rows_of(open_cluster(self.directory), timeout_s=self._answer_s))

    def leader(self, *, timeout_s: float) -> NodeRow:
        """The row of the leader of ``main``, once a majority is in its term. Raises `Unavailable` after the timeout."""
        deadline = time.monotonic() + timeout_s
        while True:
            rows = self.rows()
            leader = _leader_of_majority(rows)
            if leader is not None:
                return leader
            if time.monotonic() >= deadline:
                raise Unavailable(f"no leader within {timeout_s:g} s: {rows}")
            time.sleep(_POLL_S)

    def _members(self, names: Sequence[str]) -> list[LocalNode]:
        members = open_cluster(self.directory).members
        return [member for member in members if not names or member.node in names]


def _leader_of_majority(rows: Sequence[NodeRow]) -> NodeRow | None:
    """The leader in whose term most nodes are. A deposed leader may still claim the role, but in an older term."""
    for row in rows:
        if row["role"] == "leader":
            in_its_term = sum(other["term"] == row["term"] for other in rows)
            if 2 * in_its_term > len(rows):
                return row
    return None


def in_thread(function: Callable[[], T]) -> T:
    """Calls ``function``, which runs an event loop of its own, in a thread. The caller may be running another loop."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()
