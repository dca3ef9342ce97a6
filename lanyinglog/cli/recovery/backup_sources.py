"""The four places from which ``backup`` takes a log: `Streamed`, `FromData`, `FromDirectory` and `FromRaw`.

The bytes come from a node's directory or over its client port (`lanyinglog.client.backup`), and `backing_up` verifies
them. Each source has three methods. ``copy`` writes the files of one log into a directory. ``for_route`` returns the
source for a log other than ``main``, which the chosen node may not have. ``running`` returns the client addresses of
the cluster, or none if it is stopped.

A node stores an entry before it learns of the commit. So unless a leader says what is committed, a backup keeps all
entries of its copy, as the winner of the next election would.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from lanyinglog.cli import survey, tls_options
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import ClusterDirectory
from lanyinglog.cli.options import servers_in
from lanyinglog.cli.terminal import output
from lanyinglog.client.backup import BackupSource, choose_source, download
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.timing import Timing
from lanyinglog.diagnostics.quorum import NOT_RUNNING, has_quorum
from lanyinglog.diagnostics.reports import NodeRow
from lanyinglog.errors import ConfigError, Unavailable
from lanyinglog.format.routes import MAIN, LogRoute, Routes
from lanyinglog.net.address import Address
from lanyinglog.store import backup as store_backup
from lanyinglog.store import raw_backup
from lanyinglog.store.backup import SourceChanged
from lanyinglog.store.layout import DATA_FILE

_CATCH_UP_S_MAX = 10.0
_POLL_S = 0.05
_ANSWER_S = 5.0
ALL_ENTRIES = (1 << 63) - 1
"""An index above that of any entry."""

_AskRows = Callable[[], Sequence[NodeRow]]
"""Asks the cluster for the status rows of one log."""


@dataclass(frozen=True, slots=True)
class HotCopy:
    """What a source says about the files that it has written."""

    origin: str
    """What errors call the log."""
    committed: int
    """An index that was committed before the copy began, or `ALL_ENTRIES` if no leader has said so."""
    sender: str | None = None
    """The node that has streamed the files. Only such a copy can become a raw backup."""
    made: str | None = None
    """When the files were taken from their node, if that was before this command."""


def main_servers(addresses: Sequence[Address]) -> Servers:
    """The nodes of ``main``. Each event loop needs an instance of its own."""
    timing = Timing(connect_s=_ANSWER_S, silence_s=_ANSWER_S)
    return Servers(addresses, log=MAIN, timing=timing, tls=tls_options.context())


def ask_routes(addresses: Sequence[Address]) -> Routes:
    """Asks the running cluster for its routes."""
    return asyncio.run(Logs(main_servers(addresses)).refresh(_ANSWER_S))


@dataclass(frozen=True, slots=True)
class Streamed:
    """The source of a backup with ``--server`` alone: a node sends the log over its client port."""

    servers: Sequence[Address]
    node: str | None = None
    """The node to ask. Without one, `choose_source` picks it."""

    def for_route(self, route: LogRoute) -> Streamed:
        if self.node in route.nodes:
            return self
        return replace(self, node=None)

    def running(self) -> Sequence[Address]:
        return self.servers

    def copy(self, log: str, target: Path) -> HotCopy:
        servers, sender = self._choose_sender(log)
        with store_backup.files_in(target) as write:
            commit = asyncio.run(download(servers, sender, write))
        if not sender.leader_answered:
            commit = ALL_ENTRIES
        return HotCopy(f"the log of {sender.node}", commit, sender.node)

    def _choose_sender(self, log: str) -> tuple[Servers, BackupSource]:
        """Returns the nodes of ``log``, and the one that is to send it."""
        main = main_servers(self.servers)

        async def choose() -> tuple[Servers, BackupSource]:
            servers = main
            if log != MAIN:
                logs = Logs(main)
                routes = await logs.refresh(_ANSWER_S)
                if routes.get(log) is None:
                    raise ConfigError(f"--log {log}: the cluster has only {', '.join(logs.routes.names)}")
                servers = logs.servers(log)
            return servers, await choose_source(servers, node=self.node, timeout=_ANSWER_S)

        try:
            return asyncio.run(choose())
        except Unavailable as error:
            if main.unanswered is not None:
                error.advice = tls_options.advice_for(main.nodes.cause) or (
                    "check the addresses in --server; to back up a stopped node, give --data or --dir on its machine"
                )
            raise


@dataclass(frozen=True, slots=True)
class FromData:
    """The source of a backup with ``--data``: the log is copied from one node's data directory."""

    data: Path
    servers: Sequence[Address] | None
    """The cluster's client addresses, or None if it is taken to be stopped."""

    def for_route(self, route: LogRoute) -> FromData:
        return self

    def running(self) -> Sequence[Address]:
        return self.servers or ()

    def copy(self, log: str, target: Path) -> HotCopy:
        log_directory = self._log_directory(log)
        is_elsewhere = log != MAIN and not (log_directory / DATA_FILE).is_file()
        if is_elsewhere:
            return self._stream_from_another_node(log, target)
        servers = self.servers
        if servers is None:
            return _copy(log_directory, target, committed=ALL_ENTRIES)
        return _copy_running(log_directory, target, partial(_remote_rows, servers, log_directory), lambda: servers)

    def _log_directory(self, log: str) -> Path:
        # A backup is no data directory: only its manifest records what is committed.
        for directory in (self.data, self.data / log):
            if (directory / store_backup.MANIFEST_FILE).exists():
                raise ConfigError(f"{self.data} is a backup already: copy the whole directory, for example with cp -r")
        if (self.data / DATA_FILE).is_file():
            return self.data
        return self.data / log

    def _stream_from_another_node(self, log: str, target: Path) -> HotCopy:
        if self.servers is None:
            raise ConfigError(f"{self.data} does not have the log {log}: give --server, to stream it from another node")
        return Streamed(self.servers).copy(log, target)


@dataclass(frozen=True, slots=True)
class FromDirectory:
    """The source of a backup with ``--dir``: the log is copied from the data directory of one member of a local
    cluster.
    """

    directory: Path
    """The cluster's directory as the user spelt it, for messages."""
    cluster: ClusterDirectory
    node: str | None = None
    """The member to copy. Without one, the most suitable is chosen for each log."""

    def for_route(self, route: LogRoute) -> FromDirectory:
        if self.node in route.nodes:
            return self
        return replace(self, node=None)

    def running(self) -> Sequence[Address]:
        return [member.client for member in processes.running(self.cluster.members)]

    def copy(self, log: str, target: Path) -> HotCopy:
        members = {member.node: member for member in self.cluster.members}
        if log != MAIN and not self._stored_copies(log):
            raise ConfigError(f"no node of {self.directory} has the log {log}")
        rows = self._rows(log)
        answering = self._answering(rows)
        is_led = bool(answering) and has_quorum(rows)
        if self.node is not None:
            node = self.node
        elif is_led:
            # A follower is preferred to the leader, which is busier. Its commit index shows whether it has caught up.
            node = max(answering, key=lambda row: (row["role"] == "follower", row["commit"]))["node"]
        else:
            node = self._most_advanced_node(log)
        log_directory = members[node].data / log
        if not answering or (not is_led and self.node is None):
            return _copy(log_directory, target, committed=ALL_ENTRIES)
        return _copy_running(log_directory, target, partial(self._rows, log), partial(servers_in, self.directory))

    def _rows(self, log: str) -> list[NodeRow]:
        if log == MAIN:
            _, rows = survey.ask_local(self.cluster, is_brief=True)
            return rows
        servers = self.running()
        if not servers:
            return []
        return survey.rows_of_log(servers, log)

    def _answering(self, rows: Sequence[NodeRow]) -> list[NodeRow]:
        """The rows of the nodes that report a commit index. Raises `Unavailable` if nodes run, but none reports."""
        answering = [row for row in rows if row["commit"] is not None]
        if answering:
            return answering
        silent = processes.running(self.cluster.members)
        if silent:
            why = ", ".join(f"{row['node']}: {row['why']}" for row in rows if row["why"] != NOT_RUNNING)
            doctor = output.command("doctor", self.directory)
            error = Unavailable(f"{len(silent)} of its nodes are running, but none reports a commit index ({why})")
            error.advice = f"run {doctor} for details, or stop the cluster and try again"
            raise error
        return []

    def _stored_copies(self, log: str) -> dict[str, Path]:
        """The directory of ``log`` on each member that has it, by the member's name."""
        copies = {}
        for member in self.cluster.members:
            if (member.data / log / DATA_FILE).is_file():
                copies[member.node] = member.data / log
        return copies

    def _most_advanced_node(self, log: str) -> str:
        """The member whose copy would win an election. It has every committed entry (Raft, section 5.4.1)."""
        copies = self._stored_copies(log)
        if not copies:
            raise ConfigError("there is no data: the nodes have never run")
        return max(copies, key=lambda node: store_backup.log_end(copies[node]))


@dataclass(frozen=True, slots=True)
class FromRaw:
    """The source of a backup whose ``--data`` names a raw backup: this release verifies that, and makes an ordinary
    backup of it.
    """

    backup: Path

    def for_route(self, route: LogRoute) -> FromRaw:
        return self

    def running(self) -> Sequence[Address]:
        return ()

    def copy(self, log: str, target: Path) -> HotCopy:
        log_directory = self.backup
        if not (log_directory / store_backup.MANIFEST_FILE).is_file():
            log_directory = self.backup / log
        raw = raw_backup.read_manifest(log_directory)
        with store_backup.files_in(target) as write:
            commit = raw_backup.copy(log_directory, raw, write)
        return HotCopy(str(log_directory), commit, made=raw.made)


Source = Streamed | FromData | FromDirectory | FromRaw


def _copy_running(
    log_directory: Path, target: Path, ask_rows: _AskRows, find_servers: Callable[[], Sequence[Address]]
) -> HotCopy:
    """Copies the log of a running cluster, with all that is acknowledged by now.

    Without write access the copy can't register as a reader of the database, and the node may change it meanwhile.
    Then the same node streams the log instead.
    """
    committed = _wait_stored(log_directory, ask_rows)
    is_led = committed > 0 and has_quorum(ask_rows())
    try:
        return _copy(log_directory, target, committed=committed if is_led else ALL_ENTRIES)
    except SourceChanged:
        if not committed:  # no node has answered, so none could stream
            raise
        identity, _ = store_backup.peek(log_directory)
        for torn in target.iterdir():
            torn.unlink()
        return Streamed(find_servers(), identity.node).copy(identity.log, target)


def _copy(log_directory: Path, target: Path, *, committed: int) -> HotCopy:
    with store_backup.files_in(target) as write:
        store_backup.copy_directory(log_directory, write)
    return HotCopy(str(log_directory), committed)


def _remote_rows(servers: Sequence[Address], log_directory: Path) -> list[NodeRow]:
    """The status rows of the log in ``log_directory``, from the cluster at ``servers``."""
    try:
        identity, _ = store_backup.peek(log_directory)
        if identity.log == MAIN:
            return survey.rows_at(servers)
        rows = survey.rows_of_log(servers, identity.log)
        if all(row["commit"] is None for row in rows):
            raise Unavailable(f"no process of the log {identity.log} answers")
        return rows
    except Unavailable as error:
        error.advice = "if the cluster is stopped, omit --server and unset LANYINGLOG_SERVER"
        raise


def _wait_stored(log_directory: Path, ask_rows: _AskRows) -> int:
    """Waits until the node of ``log_directory`` has stored and committed the cluster's current commit index, so that
    the copy includes everything acknowledged so far. Returns the node's commit index.
    """
    deadline = time.monotonic() + _CATCH_UP_S_MAX
    goal = 0
    while True:
        rows = ask_rows()
        identity, state = store_backup.peek(log_directory)
        _require_same_cluster(log_directory, identity.cluster, rows)
        if not goal:  # the goal is set once, or a busy cluster would keep it ahead of the node
            goal = max(row["commit"] or 0 for row in rows)
        reported = next((row["commit"] for row in rows if row["node"] == identity.node), None)
        if reported is None:
            commit = int(state.hard.commit)
        else:
            commit = int(reported)
        reached = min(commit, state.last)
        if reached >= goal:
            return commit
        if reported is None:
            raise _behind(f"{identity.node} is stopped and behind the other nodes", reached, goal)
        if time.monotonic() > deadline:
            raise _behind(f"{identity.node} is behind the other nodes", reached, goal)
        time.sleep(_POLL_S)


def _require_same_cluster(log_directory: Path, cluster: str, rows: Sequence[NodeRow]) -> None:
    others = {row["cluster"] for row in rows if row["cluster"]} - {cluster}
    if others:
        raise ConfigError(f"{log_directory} belongs to cluster {cluster}, but --server belongs to {', '.join(others)}")


def _behind(problem: str, reached: int, goal: int) -> Unavailable:
    error = Unavailable(f"{problem}: it is at entry {reached} of {goal}")
    error.advice = "start it, or take the backup from another node"
    return error
