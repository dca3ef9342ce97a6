"""The ``backup`` command: copies the logs of a cluster, while it runs or not.

The data comes from a node's directory or over its client port (`lanyinglog.client.backup`), and
`lanyinglog.store.backup` verifies the copy. This module chooses the logs and their nodes. It writes to a temporary
directory and renames it when complete. An interrupted command therefore leaves nothing that looks like a backup, and
the next attempt cleans up after it.

With several logs, the backup has a subdirectory for each, which is the backup of that log alone. ``main`` comes first,
and the routes in its copy name the others. So the backup has exactly the logs that a restore of it needs.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import click
from click.core import ParameterSource

from lanyinglog.cli import output, survey, tls_options
from lanyinglog.cli.backup_contents import finish_trim, print_raw_summary, print_summary, replay
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import ClusterDirectory, LocalNode, open_cluster
from lanyinglog.cli.options import (
    Command,
    applies,
    directory_option,
    format_option,
    option,
    servers_in,
    warn_if_typed,
)
from lanyinglog.client.backup import BackupSource, choose_source, download
from lanyinglog.client.discovery import Servers
from lanyinglog.client.logs import Logs
from lanyinglog.client.timing import Timing
from lanyinglog.diagnostics.quorum import NOT_RUNNING, has_quorum
from lanyinglog.diagnostics.reports import NodeRow
from lanyinglog.errors import (
    BadRequest,
    ConfigError,
    LanyingError,
    StoreError,
    Unavailable,
    UnsupportedVersion,
)
from lanyinglog.format.routes import MAIN, LogRoute, Routes
from lanyinglog.machine.eras import elections
from lanyinglog.net.address import CLIENT_PORT, Address, parse_addresses
from lanyinglog.store import backup as store_backup
from lanyinglog.store import raw_backup
from lanyinglog.store.backup import Content, DamagedBackup, Manifest, SourceChanged
from lanyinglog.store.layout import DATA_FILE, Identity, UnknownFormat
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.raw_backup import RawManifest

_PATH = click.Path(path_type=Path, file_okay=False)
_CATCH_UP_S_MAX = 10.0
_POLL_S = 0.05
_ANSWER_S = 5.0
_ALL_ENTRIES = (1 << 63) - 1
_IF_LOST = "If most disks are lost, repeat it with --keep-uncommitted"
_Taken = Manifest | RawManifest


@dataclass(frozen=True, slots=True)
class _Origin:
    """The options that say where the logs come from, and when the backup began."""

    directory: Path | None
    node: str | None
    data: Path | None
    server: str | None
    made: str
    keep_uncommitted: bool


@dataclass(frozen=True, slots=True)
class _Job:
    """The backup of one log."""

    log: str
    target: Path
    made: str
    content: Content
    set_routes: Callable[[Routes], None]
    """Takes the place of ``content`` for a raw backup, whose own routes can't be read."""
    commit_min: int
    """The entries up to this index are kept, as far as the node has them."""


@click.command(cls=Command)
@click.argument("target", type=_PATH)
@directory_option(required=False, help="Local cluster directory.")
@option("--node", metavar="ID", help="Node of --dir or --server to back up.  [a follower]")
@option("--data", type=_PATH, help="Data directory of one node, instead of --dir.")
@option(
    "--server",
    metavar="HOST:PORT[,...]",
    help="Client addresses of the cluster. Alone, a node streams the backup. With --data, give it if the "
    "cluster is running.",
)
@click.option("--log", metavar="NAME", help="Back up only this log.  [all]")
@click.option(
    "--keep-uncommitted",
    is_flag=True,
    help="After most disks are lost: keep all that the node of --data or --node has, also writes that may never have "
    "been acknowledged.",
)
@format_option()
def backup(
    target: Path,
    directory: Path | None,
    node: str | None,
    data: Path | None,
    server: str | None,
    log: str | None,
    keep_uncommitted: bool,
    form: str,
) -> int:
    """Back up a running cluster's logs to the new directory TARGET, and verify every entry of the copy.

    With --server alone the backup is streamed over the network, which needs admin rights. With --dir or --data, run the
    command on the node's machine. The backup contains every message acknowledged before it started. Exits with 4 if a
    log is corrupt.
    """
    if keep_uncommitted and not (_is_typed("data") or _is_typed("node")):
        raise ConfigError("--keep-uncommitted needs the node whose disk has survived: give --data or --node")
    began = time.monotonic()
    origin = _Origin(directory, node, data, server, datetime.now(UTC).isoformat(timespec="seconds"), keep_uncommitted)
    is_one = log is not None or (data is not None and (data / DATA_FILE).is_file())
    try:
        if is_one:
            manifest, routes = _take(origin, log or MAIN, target.absolute())
            manifests = [manifest]
            _note_others(manifest, routes)
        else:
            manifests = _take_all(origin, target.absolute())
    except DamagedBackup as error:
        output.print_error(error, form=form)
        return output.PROBLEM_FOUND
    if (finished := [one for one in manifests if isinstance(one, Manifest)]) == manifests:
        print_summary(finished, {"backup": str(target)}, began, form)
    else:
        print_raw_summary(manifests, target, began, form)
    if len(manifests) > 1 and output.is_table(form):
        output.note("The logs were copied one after another, so they do not end at the same moment: see docs/backup.md")
    if keep_uncommitted:
        output.warn(
            "this backup may also have messages, rows and administrative changes whose clients got no answer, or an"
            " unknown outcome. It lacks what only the lost disks had: see docs/backup.md#after-most-disks-are-lost",
            form=form,
        )
    return output.OK


def _note_others(manifest: _Taken, routes: Routes) -> None:
    if manifest.log == MAIN and routes:
        output.note(f"lanyinglog: this is only main, without the messages of {', '.join(routes.names[1:])}")


def _take_all(origin: _Origin, target: Path) -> list[_Taken]:
    with store_backup.made_whole(target) as aside:
        manifest, routes = _take(origin, MAIN, aside / MAIN)
        manifests = [manifest, *(_take_routed(origin, route, aside / route.name) for route in routes)]
        if not routes:
            for file in list((aside / MAIN).iterdir()):
                file.rename(aside / file.name)
            (aside / MAIN).rmdir()
    return manifests


def _take_routed(origin: _Origin, route: LogRoute, target: Path) -> _Taken:
    try:
        manifest, routes = _take(
            origin if origin.node in route.nodes else replace(origin, node=None), route.name, target
        )
    except LanyingError as error:
        failure = type(error)(f"log {route.name}: {error.message}")
        failure.advice = f"{error.advice}; --log NAME backs up one log without the others"
        raise failure from error
    if (own := routes.get(route.name)) is not None and own.id != route.id:
        other = StoreError(f"the log {route.name} of {manifest.node} is another one than that in the routes of main")
        other.advice = "if the log was just removed and created again, repeat the backup; otherwise run doctor"
        raise other
    return manifest


def _take(origin: _Origin, log: str, target: Path) -> tuple[_Taken, Routes]:
    """Backs up one log. Returns its manifest and its routes."""
    routes: list[Routes] = []

    def content(directory: Path, identity: Identity, commit: int) -> dict[str, int]:
        fields, table, *_ = replay(directory, identity, commit)
        routes.append(table.routes)
        if origin.keep_uncommitted:
            _note_last_entry(directory, identity, commit)
        return fields

    job = _Job(log, target, origin.made, content, routes.append, _ALL_ENTRIES if origin.keep_uncommitted else 0)
    if origin.server is not None and _is_streamed(origin.data):
        manifest = _stream(_addresses(origin.server), None if _is_node_exported() else origin.node, job)
    elif origin.data is not None and _is_typed("data") and raw_backup.is_raw(origin.data):
        manifest = _finish_raw(origin.data, job)
    else:
        manifest = _copy(origin, job)
    return manifest, routes[-1]


def _note_last_entry(directory: Path, identity: Identity, index: int) -> None:
    """Raft's rule for votes tells by this entry which of several survivors has the most."""
    if not index:
        raise ConfigError(f"the log {identity.log} of {identity.node} is empty: choose a node whose disk has survived")
    with closing(LmdbStore.open(directory, **asdict(identity), create=False)) as store:
        term = elections(store.entry(index).term)
    output.note(f"lanyinglog: the log {identity.log} of {identity.node} ends in term {term}, at entry {index}")


def _is_streamed(data: Path | None) -> bool:
    """Whether ``--server`` applies alone. As a flag it overrides LANYINGLOG_DIR, but it combines with ``--data``.

    LANYINGLOG_DATA counts only where a node has its data, because the image sets it in every container.
    """
    if _is_typed("data") or _is_typed("directory"):
        return False
    if data is not None and any(os.path.isfile(one / DATA_FILE) for one in (data, data / MAIN)):
        return False
    return _is_typed("server") or applies(click.get_current_context(), "directory") is None


def _is_typed(name: str) -> bool:
    return click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE


def _finish_raw(backup: Path, job: _Job) -> Manifest:
    source = backup if (backup / store_backup.MANIFEST_FILE).is_file() else backup / job.log
    raw = raw_backup.read_manifest(source)
    copy = partial(raw_backup.copy, source, replace(raw, commit=max(raw.commit, job.commit_min)))
    return store_backup.take_from(
        copy, job.target, source=str(source), made=raw.made, content=job.content, trim=finish_trim
    )


def _addresses(server: str) -> tuple[Address, ...]:
    return parse_addresses("--server", server, default_port=CLIENT_PORT)


def _is_node_exported() -> bool:
    """Whether ``--node`` came from ``LANYINGLOG_NODE``. That variable also sets a node's own name, so it only selects
    among the nodes of ``--dir``, and never causes an error.
    """
    return click.get_current_context().get_parameter_source("node") is ParameterSource.ENVIRONMENT


def _stream(addresses: Sequence[Address], node: str | None, job: _Job) -> _Taken:
    """Streams a backup from the client port of a node of the cluster at ``addresses``."""
    timing = Timing(connect_s=_ANSWER_S, silence_s=_ANSWER_S)
    main = partial(Servers, addresses, log=MAIN, timing=timing, tls=tls_options.context())
    servers, source = _choose(main(), job.log, node)
    manifest: _Taken
    with store_backup.made_whole(job.target) as aside:
        with store_backup.files_in(aside) as write:
            commit = max(asyncio.run(download(servers, source, write)), job.commit_min)
        try:
            manifest = store_backup.finish(
                aside, commit, source=f"the log of {source.node}", made=job.made, content=job.content, trim=finish_trim
            )
        except (UnknownFormat, UnsupportedVersion):
            job.set_routes(asyncio.run(Logs(main()).refresh(_ANSWER_S)))
            manifest = raw_backup.seal(aside, log=job.log, node=source.node, commit=commit, made=job.made)
    if not source.leader_answered and not job.commit_min:
        output.note(
            f"lanyinglog: no leader answered, so the backup holds only what {manifest.node} knows to be committed, and"
            " may lack later acknowledged messages. If the cluster has a leader, add its address to --server."
            f" {_IF_LOST}"
        )
    return manifest


def _choose(main: Servers, log: str, node: str | None) -> tuple[Servers, BackupSource]:
    async def choose() -> tuple[Servers, BackupSource]:
        servers = main
        if log != MAIN:
            logs = Logs(main)
            if (await logs.refresh(_ANSWER_S)).get(log) is None:
                raise ConfigError(f"--log {log}: the cluster has only {', '.join(logs.routes.names)}")
            servers = logs.servers(log)
        return servers, await choose_source(servers, node=node, timeout=_ANSWER_S)

    try:
        return asyncio.run(choose())
    except Unavailable as error:
        if main.unanswered is not None:
            error.advice = tls_options.advice_for(error.message) or (
                "check the addresses in --server; to back up a stopped node, give --data or --dir on its machine"
            )
        raise


def _copy(origin: _Origin, job: _Job) -> _Taken:
    """Copies a backup from a node's directory.

    Falls back to streaming if it can't register as a reader there, or if that node does not have the log.
    """
    directory, data, server = origin.directory, origin.data, origin.server
    is_elsewhere = data is not None and job.log != MAIN and not (_log_directory(data, job.log) / DATA_FILE).is_file()
    if is_elsewhere and applies(click.get_current_context(), "directory", "data") == "data":
        if server is None:
            raise ConfigError(f"{data} does not have the log {job.log}: give --server, to stream it from another node")
        return _stream(_addresses(server), None, job)
    source, committed = _source(directory, origin.node, data, server, job.log)
    try:
        manifest = store_backup.take(
            source,
            job.target,
            committed=max(committed, job.commit_min),
            made=job.made,
            content=job.content,
            trim=finish_trim,
        )
    except SourceChanged as changed:
        if not committed:  # no node has answered
            raise
        if directory is not None and applies(click.get_current_context(), "directory", "data") == "directory":
            addresses = servers_in(directory)
        else:
            assert server is not None
            addresses = _addresses(server)
        owner = store_backup.peek(source)[0].node
        try:
            return _stream(addresses, owner, job)
        except (UnsupportedVersion, BadRequest) as error:
            refused = SourceChanged(f"{changed.message}; streaming was refused too: {error.message}")
            refused.advice = "give this command write access to the data directory"
            raise refused from error
    if manifest.left_out and (committed == 0 or not _has_leader(origin, source, job.log)):
        output.note(
            f"lanyinglog: a restore will omit the last {manifest.left_out} entries, which are not known to be "
            f"committed. If the cluster did not shut down cleanly, start it and back it up again. {_IF_LOST}"
        )
    return manifest


def _has_leader(origin: _Origin, source: Path, log: str) -> bool:
    """Without one, a running node may never learn that its last entries were acknowledged."""
    try:
        if origin.directory is not None and applies(click.get_current_context(), "directory", "data") == "directory":
            return has_quorum(_local_rows(open_cluster(origin.directory), log))
        return origin.server is not None and has_quorum(_ask(origin.server, source))
    except LanyingError:  # the backup is complete all the same
        return False


def _source(
    directory: Path | None, node: str | None, data: Path | None, server: str | None, log: str = MAIN
) -> tuple[Path, int]:
    """The log's directory, and its known commit index (0 if no node is running)."""
    given = applies(click.get_current_context(), "directory", "data")
    if given is None:
        raise ConfigError(
            "backup needs --dir (a cluster directory), --data (one node's data directory) or --server (to stream it)"
        )
    if given == "data":
        assert data is not None
        warn_if_typed("node", "--data already selects the node")
        source = _log_directory(data, log)
        return source, 0 if server is None else _wait_stored(source, partial(_ask, server, source))
    if _is_typed("server"):
        raise ConfigError("--server can't be combined with --dir, which already names the nodes")
    assert directory is not None
    found = open_cluster(directory)
    members = {member.node: member for member in found.members}
    if node not in members and _is_node_exported():
        node = None
    if node is not None and node not in members:
        raise ConfigError(f"--node {node}: {directory} has no such node")
    if log != MAIN and not any((one.data / log / DATA_FILE).is_file() for one in found.members):
        raise ConfigError(f"no node of {directory} has the log {log}")
    rows = _local_rows(found, log)
    # Prefer a follower to the leader, which is busier, and avoid one that is still catching up.
    running = [row for row in rows if row["commit"] is not None]
    if not running and (silent := processes.running(found.members)):
        why = ", ".join(f"{row['node']}: {row['why']}" for row in rows if row["why"] != NOT_RUNNING)
        unknown = Unavailable(f"{len(silent)} of its nodes are running, but none reports a commit index ({why})")
        unknown.advice = f"run {output.command('doctor', directory)} for details, or stop the cluster and try again"
        raise unknown
    best = max(running, key=lambda row: (row["role"] == "follower", row["commit"]), default=None)
    source = members[node or (best["node"] if best else _furthest(found.members, log))].data / log
    return source, _wait_stored(source, partial(_local_rows, found, log)) if running else 0


def _local_rows(cluster: ClusterDirectory, log: str) -> list[NodeRow]:
    if log == MAIN:
        return survey.ask_local(cluster, is_brief=True)[1]
    running = [member.client for member in processes.running(cluster.members)]
    return survey.rows_of_log(running, log) if running else []


def _ask(server: str, source: Path) -> list[NodeRow]:
    """The status rows of the log in ``source``, from the cluster at ``server``, a comma-separated list of addresses."""
    try:
        if (log := store_backup.peek(source)[0].log) == MAIN:
            return survey.rows_at(_addresses(server))
        rows = survey.rows_of_log(_addresses(server), log)
        if all(row["commit"] is None for row in rows):
            raise Unavailable(f"no process of the log {log} answers")
        return rows
    except Unavailable as error:
        error.advice = "if the cluster is stopped, omit --server and unset LANYINGLOG_SERVER"
        raise


def _furthest(members: Sequence[LocalNode], log: str) -> str:
    """The stopped node with the highest commit index."""
    found = [member for member in members if (member.data / log / DATA_FILE).is_file()]
    if not found:
        raise ConfigError("there is no data: the nodes have never run")
    return max(found, key=lambda member: store_backup.peek(member.data / log)[1].hard.commit).node


def _wait_stored(source: Path, ask_all: Callable[[], Sequence[NodeRow]]) -> int:
    """Waits until the node of ``source`` has stored and committed the cluster's current commit index, so that the copy
    includes everything acknowledged so far. Returns the node's commit index.
    """
    deadline = time.monotonic() + _CATCH_UP_S_MAX
    goal = 0
    while True:
        rows = ask_all()
        identity, state = store_backup.peek(source)
        other_clusters = {row["cluster"] for row in rows if row["cluster"]} - {identity.cluster}
        if other_clusters:
            raise ConfigError(
                f"{source} belongs to cluster {identity.cluster}, but --server belongs to {', '.join(other_clusters)}"
            )
        goal = goal or max(row["commit"] or 0 for row in rows)
        reported = next((row["commit"] for row in rows if row["node"] == identity.node), None)
        commit = int(state.hard.commit if reported is None else reported)
        if min(commit, state.last) >= goal:
            return commit
        if reported is None or time.monotonic() > deadline:
            behind = Unavailable(
                f"{identity.node} is {'stopped and ' if reported is None else ''}behind the other nodes:"
                f" it is at entry {min(commit, state.last)} of {goal}"
            )
            behind.advice = "start it, or take the backup from another node"
            raise behind
        time.sleep(_POLL_S)


def _log_directory(data: Path, log: str) -> Path:
    # Only the manifest records what is committed.
    if any((one / store_backup.MANIFEST_FILE).exists() for one in (data, data / log)):
        raise ConfigError(f"{data} is a backup already: copy the whole directory, for example with cp -r")
    return data if (data / DATA_FILE).is_file() else data / log
