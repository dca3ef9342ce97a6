"""The commands ``cluster start``, ``stop``, ``transfer`` and ``status``, for a local cluster in the background."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import click

from lanyinglog.cli import output, status_table, survey, tls_options
from lanyinglog.cli.commands.status import status
from lanyinglog.cli.connect import Client, log_option, with_client
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import (
    ClusterDirectory,
    LocalNode,
    ProcessError,
    create_cluster,
    exclusive,
    is_cluster,
    open_cluster,
    plan_members,
)
from lanyinglog.cli.local.edges import EDGES_MAX, LocalEdge, edges_of, set_edge_count, start_edges, wait_until_serving
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.cli.options import Command, Count, directory_option, format_option, option, stacked, timeout_option
from lanyinglog.diagnostics.reports import EdgeRow, NodeRow
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.net.address import CLIENT_PORT, Address, names
from lanyinglog.process.parsers import parse_origins
from lanyinglog.text.escaping import shell_word

_DIRECTORY = "Local cluster directory."
_LISTENER_S = 0.5


size_options = stacked(
    option("--nodes", type=Count(1, 9), help="Number of nodes of a new cluster.  [3]"),
    option(
        "--port",
        type=Count(1, 65_000),
        help="First client port of a new cluster; peer ports are +100, HTTP +200, MQTT +400.  [7420]",
    ),
)

edges_option = option(
    "--edges", type=Count(0, EDGES_MAX), help="Number of edges; their ports are the nodes' +50.  [as before, or 0]"
)
pusher_option = option("--no-pusher", is_flag=True, help="Start no pusher: webhooks and notifications then wait.")
web_origins_option = option(
    "--web-origins",
    metavar="URL,...",
    callback=lambda _context, _option, value: parse_origins("--web-origins", value) if value else (),
    help="Allow pages from these origins (CORS), at the nodes and edges that this command starts.",
)


def open_or_create(directory: Path, *, nodes: int | None, port: int | None) -> ClusterDirectory:
    """Opens the cluster in ``directory``, creating it if there is none.

    Raises `ConfigError` if an existing cluster differs from the arguments, and `ProcessError` if a port is in use.
    """
    if not is_cluster(directory):
        refuse_taken_ports(plan_members(directory, nodes=nodes or 3, port=port or CLIENT_PORT), are_new=True)
        return create_cluster(directory, nodes=nodes or 3, port=port or CLIENT_PORT)
    cluster = open_cluster(directory)
    if nodes is not None and nodes != len(cluster.members):
        raise ConfigError(
            f"{directory} has {len(cluster.members)} nodes, and --nodes {nodes} can't change that: use `lanyinglog "
            "cluster add` or `cluster remove`"
        )
    first = cluster.members[0]  # n1 may have been removed
    first_port = first.client.port - int(first.node[1:]) + 1
    if port is not None and port != first_port:
        raise ConfigError(f"the cluster in {directory} starts at port {first_port}: --port {port} can't change that")
    return cluster


def idle_members(cluster: ClusterDirectory) -> list[LocalNode]:
    """The members that are not running. Raises `ProcessError` if another program uses one of their ports."""
    idle = [member for member in cluster.members if not processes.is_claimed(member.data)]
    refuse_taken_ports(idle)
    warn_before_start(idle)
    return idle


def warn_before_start(members: Sequence[LocalNode]) -> None:
    """Names what ``members`` will start without. A taken MQTT port is no error, because most users need no MQTT."""
    context = click.get_current_context(silent=True)
    of_options = [one.envvar for one in context.command.params] if context else []
    if members and (ignored := [name for name in processes.ignored_variables(os.environ) if name not in of_options]):
        output.note(f"lanyinglog: local nodes ignore {', '.join(ignored)}: their settings are in node.toml")
    for member in filter(processes.lacks_mqtt_port, members):
        output.note(f"lanyinglog: {member.mqtt} is in use by another program, so {member.node} starts without MQTT")


def mqtt_addresses(cluster: ClusterDirectory) -> list[str]:
    """The addresses at which the running nodes of ``cluster`` serve MQTT."""
    return [address for one in survey.ask_local(cluster)[0] if (address := one.health.get("mqtt", {}).get("address"))]


def edge_notes(edges: Sequence[LocalEdge]) -> list[str]:
    """Lines that say where clients reach ``edges``."""
    clients = ",".join(str(edge.client) for edge in edges if edge.client)
    webs = ", ".join(f"http://{edge.web}" for edge in edges if edge.web)
    return [f"edges: {where}" for where in (clients and f"--server {clients}", webs) if where]


def refuse_taken_ports(members: Sequence[LocalNode], *, are_new: bool = False) -> None:
    """Raises `ProcessError` if another program listens on a port of ``members``. If they ``are_new``, the message
    suggests ``--port``.
    """
    advice = "stop it, or choose other ports with --port" if are_new else "stop it"
    for member in members:
        for role, address in (("client", member.client), ("peer", member.peer), ("web", member.web)):
            if address is not None and processes.is_taken(address):
                port = f"port {address.port} ({role} port of {member.node})"
                raise ProcessError(f"{port} is in use by {_listener(member.client)}: {advice}")


def _listener(address: Address) -> str:
    """Describes the process that listens at ``address``. Usually it is a forgotten cluster."""
    with suppress(LanyingError):
        for row in survey.rows_at([address], timeout_s=_LISTENER_S):
            if row["client"] == str(address) and row["pid"] is not None:  # others may name a node that is silent
                return f"{row['node']} of the cluster {row['cluster']} (pid {row['pid']})"
    return "another program"


def wait_until_up(
    cluster: ClusterDirectory,
    started: Sequence[tuple[LocalNode, subprocess.Popen[bytes]]],
    *,
    timeout_s: float,
    on_poll: survey.OnPoll = lambda rows, missing: None,
) -> Sequence[NodeRow | EdgeRow]:
    """`survey.wait_until_ready` for ``cluster``. Raises `ProcessError` if a process in ``started`` exits."""

    def ask() -> Sequence[NodeRow | EdgeRow]:
        for member, process in started:
            if process.poll() is not None:
                ended = processes.exit_error(member, process)
                if process.returncode == 0:  # a call of `cluster remove` was interrupted, or had no --dir
                    remove = output.command("cluster remove", cluster.directory, member.node)
                    ended.advice = f"if it was removed from the cluster, remove it from the directory too: {remove}"
                raise ended
        return survey.rows_of(cluster, timeout_s=min(survey.ANSWER_S, timeout_s))

    names = [member.node for member, _ in started]
    return survey.wait_until_ready(ask, names, timeout_s=timeout_s, on_poll=on_poll)


def _start_nodes(
    cluster: ClusterDirectory, timeout_s: float, web_origins: str | None
) -> tuple[processes.Started, Sequence[NodeRow | EdgeRow]]:
    """Starts each member that is not running, once, and waits until all are up. Returns those, and the rows."""
    tls_options.context()  # a bad certificate must stop the command before it leaves nodes behind
    spawn = partial(processes.spawn, settings={"web_origins": web_origins} if web_origins else None)
    started = [(member, spawn(member)) for member in idle_members(cluster)]
    with status_table.spinner() as show:

        def on_poll(rows: Sequence[NodeRow | EdgeRow], missing: str) -> None:
            show(rows, missing)
            # A node that was just killed keeps its lock until its last disk write returns, and so seemed to run.
            others = [member for member in cluster.members if member not in dict(started)]
            started.extend((one, spawn(one)) for one in others if not processes.is_claimed(one.data))

        return started, wait_until_up(cluster, started, timeout_s=timeout_s, on_poll=on_poll)


def _start_pusher(cluster: ClusterDirectory, timeout_s: float) -> bool:
    """Returns False if it was running already."""
    try:
        return LocalPusher(cluster.directory).start_and_wait(timeout_s=timeout_s) is not None
    except ProcessError as error:
        error.advice = "the nodes keep running; fix the cause and run this command again, or give --no-pusher"
        raise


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
        from lanyinglog.node.logs.directories import log_directories  # not on Windows

        if edges_of(found) or any(log_directories(one.data) for one in found.members if one.data.is_dir()):
            ask_all, edge_names = partial(survey.all_rows_of, found), [edge.node for edge, _ in started_edges]
            with status_table.spinner() as on_poll:
                rows = survey.wait_until_ready(ask_all, edge_names, timeout_s=timeout_s, on_poll=on_poll)
    code = status_table.show(rows, form=form)
    if output.is_table(form):
        names = ", ".join([member.node for member, _ in started] + [edge.node for edge, _ in started_edges])
        output.note(f"started {names}" if names else "all nodes were already running")
        if has_new_pusher:
            output.note("started a pusher, for webhooks and notifications")
        if is_new:
            output.note(f"{directory} is a new, empty cluster")
        output.note(f"use it with --dir {shell_word(directory)}, or --server {found.servers}")
        if found.members[0].web is not None:
            output.note(f"dashboard: http://{found.members[0].web}")
        if mqtt := mqtt_addresses(found):
            output.note(f"MQTT: {', '.join(mqtt)}")
        for line in edge_notes(edges_of(found)):
            output.note(line)
        output.note(f"stop it with: {output.command('cluster stop', directory)}")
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
        is_last = bool(members) and set(processes.running(found.members)) <= set(members)
        pushers = [LocalPusher(found.directory)] if is_last else []
        outcome = processes.stop([edge for edge in edges if is_last or edge.node in nodes], grace_s=timeout_s)
        processes.stop(pushers, grace_s=timeout_s)  # first, so that it can hand in its acknowledgements
        outcome |= processes.stop(members, grace_s=timeout_s)
        processes.stop(pushers, grace_s=timeout_s)  # it may have been starting. If it still is, it will find no node.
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
