"""The ``restore`` command: creates a new cluster, or one node of it, from a backup (`lanyinglog.cli.restoring`).

It writes to a temporary directory and renames it when complete. An interrupted command therefore leaves nothing that
looks like a cluster, and the next attempt cleans up after it.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli import output
from lanyinglog.cli.backup_contents import print_summary
from lanyinglog.cli.commands.cluster import refuse_taken_ports
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.directory import LocalNode, ProcessError, create_cluster, plan_members
from lanyinglog.cli.options import (
    Command,
    Count,
    applies,
    directory_option,
    format_option,
    option,
    warn_if_typed,
)
from lanyinglog.cli.restoring import LogBackup, Restored, read_backup, restore_node
from lanyinglog.errors import ConfigError
from lanyinglog.format.routes import MAIN, LogRoute
from lanyinglog.net.address import CLIENT_PORT, parse_members
from lanyinglog.node.settings import NodeConfig, parse_cluster
from lanyinglog.store import backup as store_backup
from lanyinglog.store.backup import DamagedBackup, Manifest

_PATH = click.Path(path_type=Path, file_okay=False)


@click.command(cls=Command)
@click.argument("source", metavar="BACKUP", type=click.Path(path_type=Path, file_okay=False, exists=True))
@directory_option(required=False, help="Directory for the new cluster; must be absent or empty.")
@option("--nodes", type=Count(1, 9), default=3, show_default=True, help="Number of nodes, with --dir.")
@option("--port", type=Count(1, 65_000), default=CLIENT_PORT, show_default=True, help="First client port, with --dir.")
@option(
    "--data", type=_PATH, help="New data directory of one node, instead of --dir. Needs --id, --cluster and --peers."
)
@option("--id", "node", metavar="ID", help="Node name, with --data.")
@option("--cluster", metavar="NAME", help="Name of the new cluster as in the nodes' settings, with --data.")
@option(
    "--peers",
    metavar="ID=H:P,...",
    help="Members as in the nodes' settings, with --data. Must be the same on all nodes.",
)
@click.option("--empty", multiple=True, metavar="LOG", help="Let this log begin without messages. May be repeated.")
@format_option()
def restore(
    source: Path,
    directory: Path | None,
    nodes: int,
    port: int,
    data: Path | None,
    node: str | None,
    cluster: str | None,
    peers: str | None,
    empty: tuple[str, ...],
    form: str,
) -> int:
    """Create a new cluster from BACKUP, with the same logs, seqs, timestamps and producer deduplication state.

    No node is started. For a cluster on several machines, restore the same BACKUP with --data on each before starting
    any node. Exits with 4 if the backup is incomplete or corrupt.
    """
    given = applies(click.get_current_context(), "directory", "data")
    if given is None:
        raise ConfigError("restore needs either --dir (a new cluster directory) or --data (one node's data directory)")
    began = time.monotonic()
    try:
        logs = read_backup(source)
        manifest = logs[MAIN].manifest
        if given == "directory":
            assert directory is not None
            for flag in ("node", "cluster", "peers"):
                warn_if_typed(flag, "it applies only to --data; with --dir the nodes are named automatically")
            name, restored = _restore_cluster(logs, directory.absolute(), nodes=nodes, port=port, empty=empty)
            made: dict[str, Any] = {"directory": str(directory), "cluster": name, "node": None, "nodes": nodes}
            start = f"start it with: {output.command('cluster start', directory)}"
        else:
            assert data is not None
            for flag in ("nodes", "port"):
                warn_if_typed(flag, "it applies only to --dir; with --data, --peers names the members")
            config = _settings(manifest, node, cluster, peers)
            with store_backup.made_whole(data.absolute()) as aside:
                restored = restore_node(
                    logs, aside, node=config.node, cluster=config.cluster, peers=config.peers, empty=empty
                )
            made = {"directory": str(data), "cluster": config.cluster, "node": config.node}
            start = "start the node"
    except DamagedBackup as error:
        output.print_error(error, form=form)
        return output.PROBLEM_FOUND
    for name in sorted(logs.keys() - {MAIN, *(route.name for route in restored.routes)}):
        why = "main has no route to it: it was created after the backup of main, or removed before"
        output.warn(f"the log {name} is not restored, and stays in {logs[name].directory}: {why}", form=form)
    about = {"restored": str(source), **made}
    print_summary(restored.logs, about, began, form, with_source=True)
    if output.is_table(form):
        for route in restored.routes:
            is_empty = all(one.log != route.name for one in restored.logs)
            output.echo(f"  log {route.name} {'begins empty' if is_empty else 'runs'} on {', '.join(route.nodes)}")
        output.note(start)
    return output.OK


def _settings(manifest: Manifest, node: str | None, cluster: str | None, peers: str | None) -> NodeConfig:
    """The name, cluster and members of the node given by ``--data``."""
    if node is None or cluster is None or peers is None:
        raise ConfigError("--data needs --id (the node's name), --cluster (a new name) and --peers (its members)")
    if cluster == manifest.cluster:
        raise ConfigError(f"--cluster {cluster} is the name of the old cluster: a restored one needs a new name")
    # Validate names and addresses here; the node would reject them only at startup.
    addresses = parse_members("--peers", peers)
    return NodeConfig(node, Path(), peers=addresses, cluster=parse_cluster("--cluster", cluster))


def _restore_cluster(
    logs: Mapping[str, LogBackup], target: Path, *, nodes: int, port: int, empty: Sequence[str]
) -> tuple[str, Restored]:
    """Creates a cluster in ``target`` with the backup restored on its nodes. Also returns its name."""
    with store_backup.made_whole(target) as aside:
        refuse_taken_ports(plan_members(target, nodes=nodes, port=port), are_new=True)
        made = create_cluster(aside, nodes=nodes, port=port)
        peers = {member.node: member.peer for member in made.members}
        for member in made.members:
            restored = restore_node(logs, member.data, node=member.node, cluster=made.name, peers=peers, empty=empty)
        for route in restored.routes:
            _refuse_taken_ports_of(route, made.members)
    return made.name, restored


def _refuse_taken_ports_of(route: LogRoute, members: Sequence[LocalNode]) -> None:
    for member in (one for one in members if one.node in route.nodes):
        for address in (one.shifted(route.port_offset) for one in (member.client, member.peer)):
            if processes.is_taken(address):
                port = f"port {address.port} (of the log {route.name} at {member.node})"
                raise ProcessError(f"{port} is in use: stop the program that has it, or choose other ports with --port")
