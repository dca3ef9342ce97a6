"""The commands ``cluster start``, ``stop``, ``transfer`` and ``status``, for a local cluster in the background."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import click

from lanyinglog.cli import survey, tls_options
from lanyinglog.cli.commands.status import status
from lanyinglog.cli.connect import Client, log_option, with_client
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.cluster import (
    edge_notes,
    idle_members,
    mqtt_addresses,
    open_or_create,
    wait_until_up,
)
from lanyinglog.cli.local.directory import (
    ClusterDirectory,
    ProcessError,
    exclusive,
    is_cluster,
    open_cluster,
)
from lanyinglog.cli.local.edges import edges_of, set_edge_count, start_edges, wait_until_serving
from lanyinglog.cli.local.options import edges_option, pusher_option, size_options, web_origins_option
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.cli.options import Command, directory_option, format_option, timeout_option
from lanyinglog.cli.terminal import output, status_table
from lanyinglog.diagnostics.reports import EdgeRow, NodeRow
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import names
from lanyinglog.text.escaping import shell_word

_DIRECTORY = "Local cluster directory."


def _start_nodes(
    cluster: ClusterDirectory, timeout_s: float, web_origins: str | None
) -> tuple[processes.Started, Sequence[NodeRow | EdgeRow]]:
    """Starts each member that is not running, once, and waits until all are up. Returns those, and the rows."""
    tls_options.context()  # a bad certificate must stop the command before it leaves nodes behind
    settings = None
    if web_origins:
        settings = {"web_origins": web_origins}
    spawn = partial(processes.spawn, settings=settings)
    started = [(member, spawn(member)) for member in idle_members(cluster)]
    with status_table.spinner() as show:

        def on_poll(rows: Sequence[NodeRow | EdgeRow], missing: str) -> None:
            show(rows, missing)
            # A node that was just killed keeps its lock until its last disk write returns, and so seemed to run.
            for member in cluster.members:
                if member not in dict(started) and not is_claimed(member.data):
                    started.append((member, spawn(member)))

        return started, wait_until_up(cluster, started, timeout_s=timeout_s, on_poll=on_poll)


def _start_pusher(cluster: ClusterDirectory, timeout_s: float) -> bool:
    """Starts the cluster's pusher. Returns False if it was running already."""
    try:
        return LocalPusher(cluster.directory).start_and_wait(timeout_s=timeout_s) is not None
    except ProcessError as error:
        error.advice = "the nodes keep running; fix the cause and run this command again, or give --no-pusher"
        raise


def _has_other_logs(cluster: ClusterDirectory) -> bool:
    """Whether a member has a log besides ``main`` on its disk."""
    from lanyinglog.node.logs.directories import log_directories  # Windows can't import it

    return any(log_directories(member.data) for member in cluster.members if member.data.is_dir())


def _note_how_to_use(cluster: ClusterDirectory, directory: Path) -> None:
    """Prints where clients reach ``cluster``, and how to stop it. ``directory`` is spelt as the user gave it."""
    output.note(f"use it with --dir {shell_word(directory)}, or --server {cluster.servers}")
    if cluster.members[0].web is not None:
        output.note(f"dashboard: http://{cluster.members[0].web}")
    mqtt = mqtt_addresses(cluster)
    if mqtt:
        output.note(f"MQTT: {', '.join(mqtt)}")
    for line in edge_notes(edges_of(cluster)):
        output.note(line)
    output.note(f"stop it with: {output.command('cluster stop', directory)}")


@click.group()
def cluster() -> None:
    """Start and stop a local cluster in the background, and manage membership and leadership."""


@cluster.command(cls=Command)
@directory_option(required=True, help=_DIRECTORY)
@size_options
@edges_option
@web_origins_option
@pusher_option
@timeout_option(30.0, "Give up after this long without progress.")
@format_option()
def start(
    directory: Path,
    nodes: int | None,
    port: int | None,
    edges: int | None,
    web_origins: Sequence[str],
    no_pusher: bool,
    timeout_s: float,
    form: str,
) -> int:
    """Start the stopped nodes of --dir and wait until all catch up.

    After that, any one node can be stopped. Exits with 3 on timeout, and leaves the nodes running. If the directory is
    empty or absent, a new cluster of --nodes nodes is created in it. It also starts the edges and a pusher.
    """
    origins = ",".join(web_origins) or None
    with exclusive(directory):
        is_new = not is_cluster(directory)
        found = open_or_create(directory, nodes=nodes, port=port)
        try:
            started, rows = _start_nodes(found, timeout_s, origins)
        except KeyboardInterrupt:
            output.note(f"the nodes keep running; stop them with: {output.command('cluster stop', directory)}")
            raise
        if origins and len(started) < len(found.members):
            output.warn("--web-origins does not change the nodes that were already running: stop them first", form=form)
        started_edges = start_edges(found, set_edge_count(found, edges), web_origins=origins)
        has_new_pusher = not no_pusher and _start_pusher(found, timeout_s)
        wait_until_serving(started_edges, timeout_s=timeout_s)
        if edges_of(found) or _has_other_logs(found):  # so far, only main was waited for
            ask_all = partial(survey.all_rows_of, found)
            edge_names = [edge.node for edge, _ in started_edges]
            with status_table.spinner() as on_poll:
                rows = survey.wait_until_ready(ask_all, edge_names, timeout_s=timeout_s, on_poll=on_poll)
    code = status_table.show(rows, form=form)
    if output.is_table(form):
        started_names = [member.node for member, _ in started] + [edge.node for edge, _ in started_edges]
        if started_names:
            output.note(f"started {', '.join(started_names)}")
        else:
            output.note("all nodes were already running")
        if has_new_pusher:
            output.note("started a pusher, for webhooks and notifications")
        if is_new:
            output.note(f"{directory} is a new, empty cluster")
        _note_how_to_use(found, directory)
    return code


@cluster.command(cls=Command)
@click.argument("nodes", nargs=-1, metavar="[NODE...]")
@directory_option(required=True, help=_DIRECTORY)
@timeout_option(processes.STOP_GRACE_S, "How long to wait for a clean shutdown before killing a node.")
@format_option()
def stop(nodes: tuple[str, ...], directory: Path, timeout_s: float, form: str) -> None:
    """Stop all nodes of --dir, or each NODE, which may be an edge. Their data is kept.

    The pusher and the edges stop with the last node.
    """
    found = open_cluster(directory)
    edges = edges_of(found)
    unknown = set(nodes) - {member.node for member in found.members} - {edge.node for edge in edges}
    if unknown:
        raise ConfigError(f"{directory} has no node {names(unknown)}")
    with exclusive(directory):
        members = [member for member in found.members if not nodes or member.node in nodes]
        leaves_no_node = bool(members) and set(processes.running(found.members)) <= set(members)
        if leaves_no_node:
            pushers = [LocalPusher(found.directory)]
        else:
            pushers = []
            edges = [edge for edge in edges if edge.node in nodes]
        outcome = processes.stop(edges, grace_s=timeout_s)
        # The pusher stops before the nodes, so that it can hand in its acknowledgements.
        processes.stop(pushers, grace_s=timeout_s)
        outcome |= processes.stop(members, grace_s=timeout_s)
        # A pusher that was starting was missed above. If it is still starting, it will find no node.
        processes.stop(pushers, grace_s=timeout_s)
    rows = [{"node": node, "outcome": outcome[node]} for node in sorted(outcome)]
    output.print_rows(rows, ("node", "outcome"), form=form)


@cluster.command(cls=Command)
@click.option("--to", metavar="NODE", help="The new leader.  [the most up-to-date node]")
@log_option("The log whose leader to change. It returns to its assigned node after 30 s.  [main]")
@with_client()
def transfer(to: str | None, client: Client, form: str) -> None:
    """Transfer leadership to another node, without client errors.

    Prints the new leader and how long the transfer took. A leader that shuts down cleanly does this automatically.
    """
    began = time.monotonic()
    leader = client.transfer_leadership(to)
    row = {"leader": leader, "ms": round((time.monotonic() - began) * 1000, 1)}
    output.print_rows([row], ("leader", "ms"), form=form)


cluster.add_command(status)
