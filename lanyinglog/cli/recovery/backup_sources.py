"""The four places from which ``backup`` takes a log: `Streamed`, `FromData`, `FromDirectory` and `FromRaw`.

The bytes come from a node's directory or over its client port (`lanyinglog.client.backup`), and
`lanyinglog.store.backup` verifies the copy. Each source has two methods. ``take`` backs up one log, and ``for_route``
returns the source for a log other than ``main``, which the chosen node may not have.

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
from lanyinglog.cli.recovery.backup_contents import finish_trim
from lanyinglog.cli.terminal import output
from lanyinglog.client.backup import BackupSource, choose_source, download
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.timing import Timing
from lanyinglog.diagnostics.quorum import NOT_RUNNING, has_quorum
from lanyinglog.diagnostics.reports import NodeRow
from lanyinglog.errors import ConfigError, Unavailable, UnsupportedVersion
from lanyinglog.format.routes import MAIN, LogRoute, Routes
from lanyinglog.net.address import Address
from lanyinglog.store import backup as store_backup
from lanyinglog.store import raw_backup
from lanyinglog.store.backup import Content, Manifest, SourceChanged
from lanyinglog.store.layout import DATA_FILE, UnknownFormat
from lanyinglog.store.raw_backup import RawManifest

_CATCH_UP_S_MAX = 10.0
_POLL_S = 0.05
_ANSWER_S = 5.0
ALL_ENTRIES = (1 << 63) - 1
"""An index above that of any entry."""

Taken = Manifest | RawManifest
"""The manifest of one log's backup. It is raw if the node is of a later release, whose log this one can't read."""
_AskRows = Callable[[], Sequence[NodeRow]]
"""Asks the cluster for the status rows of one log."""


@dataclass(frozen=True, slots=True)
class BackupJob:
    """What a source needs to know to back up one log."""

    log: str
    target: Path
    made: str
    """When the backup began."""
    content: Content
    """Replays the copy, and returns the counts for its manifest."""
    set_routes: Callable[[Routes], None]
    """Receives the cluster's routes in place of a call of ``content``, for a raw backup, whose own routes can't be
    read."""
    commit_min: int
    """The entries up to this index are kept, as far as the node has them."""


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

    def take(self, job: BackupJob) -> Taken:
        servers, sender = self._choose_sender(job.log)
        with store_backup.made_whole(job.target) as staging:
            with store_backup.files_in(staging) as write:
                commit = asyncio.run(download(servers, sender, write))
            if not sender.leader_answered:
                commit = ALL_ENTRIES
            manifest = self._finish(staging, max(commit, job.commit_min), sender.node, job)
        if not sender.leader_answered and not job.commit_min:
            output.note(
                f"lanyinglog: no leader answered, so the backup holds all that {manifest.node} has, and lacks what only"
                " other nodes have. If the cluster has a leader, add its address to --server"
            )
        return manifest

    def _main(self) -> Servers:
        """The nodes of ``main``. Each event loop needs an instance of its own."""
        timing = Timing(connect_s=_ANSWER_S, silence_s=_ANSWER_S)
        return Servers(self.servers, log=MAIN, timing=timing, tls=tls_options.context())

    def _choose_sender(self, log: str) -> tuple[Servers, BackupSource]:
        """Returns the nodes of ``log``, and the one that is to send it."""
        main = self._main()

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

    def _finish(self, staging: Path, commit: int, node: str, job: BackupJob) -> Taken:
        """Verifies the downloaded log. If this release can't read it, the log is kept as a raw backup."""
        try:
            return store_backup.finish(
                staging, commit, source=f"the log of {node}", made=job.made, content=job.content, trim=finish_trim
            )
        except (UnknownFormat, UnsupportedVersion):
            routes = asyncio.run(Logs(self._main()).refresh(_ANSWER_S))
            job.set_routes(routes)
            return raw_backup.seal(staging, log=job.log, node=node, commit=commit, made=job.made)


@dataclass(frozen=True, slots=True)
class FromData:
    """The source of a backup with ``--data``: the log is copied from one node's data directory."""

    data: Path
    servers: Sequence[Address] | None
    """The cluster's client addresses, or None if it is taken to be stopped."""

    def for_route(self, route: LogRoute) -> FromData:
        return self

    def take(self, job: BackupJob) -> Taken:
        log_directory = self._log_directory(job.log)
        is_elsewhere = job.log != MAIN and not (log_directory / DATA_FILE).is_file()
        if is_elsewhere:
            return self._stream_from_another_node(job)
        servers = self.servers
        if servers is None:
            return _copy(log_directory, job, committed=ALL_ENTRIES)
        return _copy_running(log_directory, job, partial(_remote_rows, servers, log_directory), lambda: servers)

    def _log_directory(self, log: str) -> Path:
        # A backup is no data directory: only its manifest records what is committed.
        for directory in (self.data, self.data / log):
            if (directory / store_backup.MANIFEST_FILE).exists():
                raise ConfigError(f"{self.data} is a backup already: copy the whole directory, for example with cp -r")
        if (self.data / DATA_FILE).is_file():
            return self.data
        return self.data / log

    def _stream_from_another_node(self, job: BackupJob) -> Taken:
        if self.servers is None:
            raise ConfigError(
                f"{self.data} does not have the log {job.log}: give --server, to stream it from another node"
            )
        return Streamed(self.servers).take(job)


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

    def take(self, job: BackupJob) -> Taken:
        members = {member.node: member for member in self.cluster.members}
        if job.log != MAIN and not self._stored_copies(job.log):
            raise ConfigError(f"no node of {self.directory} has the log {job.log}")
        rows = self._rows(job.log)
        answering = self._answering(rows)
        is_led = bool(answering) and has_quorum(rows)
        if self.node is not None:
            node = self.node
        elif is_led:
            # A follower is preferred to the leader, which is busier. Its commit index shows whether it has caught up.
            node = max(answering, key=lambda row: (row["role"] == "follower", row["commit"]))["node"]
        else:
            node = self._most_advanced_node(job.log)
        log_directory = members[node].data / job.log
        if not answering or (not is_led and self.node is None):
            return _copy(log_directory, job, committed=ALL_ENTRIES)
        return _copy_running(log_directory, job, partial(self._rows, job.log), partial(servers_in, self.directory))

    def _rows(self, log: str) -> list[NodeRow]:
        if log == MAIN:
            _, rows = survey.ask_local(self.cluster, is_brief=True)
            return rows
        servers = [member.client for member in processes.running(self.cluster.members)]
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

    def take(self, job: BackupJob) -> Taken:
        log_directory = self.backup
        if not (log_directory / store_backup.MANIFEST_FILE).is_file():
            log_directory = self.backup / job.log
        raw = raw_backup.read_manifest(log_directory)
        commit = max(raw.commit, job.commit_min)
        copy = partial(raw_backup.copy, log_directory, replace(raw, commit=commit))
        return store_backup.take_from(
            copy, job.target, source=str(log_directory), made=raw.made, content=job.content, trim=finish_trim
        )


Source = Streamed | FromData | FromDirectory | FromRaw


def _copy_running(
    log_directory: Path, job: BackupJob, ask_rows: _AskRows, find_servers: Callable[[], Sequence[Address]]
) -> Taken:
    """Copies the log of a running cluster, with all that is acknowledged by now.

    Without write access the copy can't register as a reader of the database, and the node may change it meanwhile.
    Then the same node streams the log instead.
    """
    committed = _wait_stored(log_directory, ask_rows)
    is_led = committed > 0 and has_quorum(ask_rows())
    try:
        return _copy(log_directory, job, committed=committed if is_led else ALL_ENTRIES)
    except SourceChanged:
        if not committed:  # no node has answered, so none could stream
            raise
        identity, _ = store_backup.peek(log_directory)
        return Streamed(find_servers(), identity.node).take(job)


def _copy(log_directory: Path, job: BackupJob, *, committed: int) -> Manifest:
    committed = max(committed, job.commit_min)
    return store_backup.take(
        log_directory, job.target, committed=committed, made=job.made, content=job.content, trim=finish_trim
    )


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
