"""The steps of starting a local cluster: open its directory, check its ports, and wait until its nodes are up."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from lanyinglog.cli import survey
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import (
    ClusterDirectory,
    LocalNode,
    ProcessError,
    create_cluster,
    is_cluster,
    open_cluster,
    plan_members,
)
from lanyinglog.cli.local.edges import LocalEdge
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.terminal import output
from lanyinglog.diagnostics.reports import EdgeRow, NodeRow
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.net.address import CLIENT_PORT, Address

_LISTENER_S = 0.5


def open_or_create(directory: Path, *, nodes: int | None, port: int | None) -> ClusterDirectory:
    """Opens the cluster in ``directory``, creating it if there is none.

    Raises `ConfigError` if an existing cluster differs from the arguments, and `ProcessError` if a port is in use.
    """
    if not is_cluster(directory):
        nodes = nodes or 3
        port = port or CLIENT_PORT
        refuse_taken_ports(plan_members(directory, nodes=nodes, port=port), are_new=True)
        return create_cluster(directory, nodes=nodes, port=port)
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
    idle = [member for member in cluster.members if not is_claimed(member.data)]
    refuse_taken_ports(idle)
    warn_before_start(idle)
    return idle


def warn_before_start(members: Sequence[LocalNode]) -> None:
    """Warns of the variables that ``members`` will ignore, and of those that will start without MQTT. A taken MQTT port
    is no error, because most users need no MQTT.
    """
    if not members:
        return
    of_command = _variables_of_command()
    ignored = [name for name in processes.ignored_variables(os.environ) if name not in of_command]
    if ignored:
        output.note(f"lanyinglog: local nodes ignore {', '.join(ignored)}: their settings are in node.toml")
    for member in filter(processes.lacks_mqtt_port, members):
        output.note(f"lanyinglog: {member.mqtt} is in use by another program, so {member.node} starts without MQTT")


def _variables_of_command() -> list[object]:
    """The variables that set options of the running command, if there is one. The user means those for the command."""
    context = click.get_current_context(silent=True)
    if context is None:
        return []
    return [parameter.envvar for parameter in context.command.params]


def mqtt_addresses(cluster: ClusterDirectory) -> list[str]:
    """The addresses at which the running nodes of ``cluster`` serve MQTT."""
    reports, _ = survey.ask_local(cluster)
    addresses = [report.health.get("mqtt", {}).get("address") for report in reports]
    return [address for address in addresses if address]


def edge_notes(edges: Sequence[LocalEdge]) -> list[str]:
    """Lines that say where clients reach ``edges``."""
    notes = []
    clients = ",".join(str(edge.client) for edge in edges if edge.client)
    if clients:
        notes.append(f"edges: --server {clients}")
    urls = ", ".join(f"http://{edge.web}" for edge in edges if edge.web)
    if urls:
        notes.append(f"edges: {urls}")
    return notes


def refuse_taken_ports(members: Sequence[LocalNode], *, are_new: bool = False) -> None:
    """Raises `ProcessError` if another program listens on a port of ``members``. If they ``are_new``, the message
    suggests ``--port``.
    """
    advice = "stop it"
    if are_new:
        advice += ", or choose other ports with --port"
    for member in members:
        for role, address in (("client", member.client), ("peer", member.peer), ("web", member.web)):
            if address is not None and processes.is_taken(address):
                port = f"port {address.port} ({role} port of {member.node})"
                raise ProcessError(f"{port} is in use by {_listener(member.client)}: {advice}")


def _listener(address: Address) -> str:
    """Describes the process that listens at ``address``. Usually it is a forgotten cluster."""
    with suppress(LanyingError):
        for row in survey.rows_at([address], timeout_s=_LISTENER_S):
            if row["client"] == str(address) and row["pid"] is not None:  # a silent node has a row, but no pid
                return f"{row['node']} of the cluster {row['cluster']} (pid {row['pid']})"
    return "another program"


def wait_until_up(
    cluster: ClusterDirectory,
    started: Sequence[tuple[LocalNode, subprocess.Popen[bytes]]],
    *,
    timeout_s: float,
    on_poll: survey.OnPoll = lambda rows, missing: None,
) -> Sequence[NodeRow | EdgeRow]:
    """Waits until ``cluster`` is ready, as `survey.wait_until_ready` does, and returns its rows. Raises `ProcessError`
    if a process in ``started`` exits.
    """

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
