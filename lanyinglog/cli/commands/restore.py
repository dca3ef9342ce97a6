"""The ``restore`` command: creates a new cluster, or one node of it, from a backup (`cli.recovery.restoring`).

It writes to a temporary directory and renames it when complete. An interrupted command therefore leaves nothing that
looks like a cluster, and the next attempt cleans up after it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli.local import processes
from lanyinglog.cli.local.cluster import refuse_taken_ports
from lanyinglog.cli.local.directory import (
    LocalNode,
    ProcessError,
    create_cluster,
    exclusive,
    is_cluster,
    open_cluster,
    plan_members,
)
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.cli.options import (
    Command,
    Count,
    applies,
    directory_option,
    format_option,
    option,
    warn_if_typed,
)
from lanyinglog.cli.recovery.backup_contents import print_summary
from lanyinglog.cli.recovery.restoring import Restored, read_backup, restore_node
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.format.routes import MAIN, LogRoute
from lanyinglog.net.address import CLIENT_PORT, parse_members
from lanyinglog.node.settings import NodeConfig, load_node_config
from lanyinglog.process.parsers import parse_cluster
from lanyinglog.store import backup as store_backup
from lanyinglog.store.backup import DamagedBackup, Manifest
from lanyinglog.text.escaping import shell_word

_PATH = click.Path(path_type=Path, file_okay=False)
_ONLY_DIR = "it applies only to --dir; with --data, --peers names the members"
_RestoreNode = Callable[..., Restored]
"""`restore_node` with all arguments but those that name the node."""


@click.command(cls=Command)
@click.argument("source", metavar="BACKUP", type=click.Path(path_type=Path, file_okay=False, exists=True))
@directory_option(required=False, help="Directory for the new cluster: absent, empty, or from init and never started.")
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
@click.option(
    "--config",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Settings of one node, instead of --dir. They name its data directory, its cluster and the members.",
)
@click.option(
    "--drill",
    is_flag=True,
    help="Make a test copy that sends no webhooks or notifications, and expires nothing, until you end the drill.",
)
@click.option("--live", is_flag=True, help="Replace the old cluster: call its webhooks, and apply its limits at once.")
@click.option("--no-retention", is_flag=True, help="Lift the limits of all restored logs, rules and tables for good.")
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
    file: Path | None,
    drill: bool,
    live: bool,
    no_retention: bool,
    empty: tuple[str, ...],
    form: str,
) -> int:
    """Create a new cluster from BACKUP, with the same logs, seqs, timestamps and producer deduplication state.

    It needs either --drill or --live. No node is started. For a cluster on several machines, restore the same BACKUP
    with --config or --data on each before starting any node. Exits with 4 if the backup is incomplete or corrupt.
    """
    given = applies(click.get_current_context(), "directory", "data", "file")
    if given is None:
        raise ConfigError(
            "restore needs either --dir (a new cluster directory), --data (one node's data directory) or --config (one"
            " node's settings)"
        )
    if drill == live:
        refusal = ConfigError("restore needs either --drill or --live")
        refusal.advice = (
            "--drill makes a copy that calls nobody, and in which nothing expires, until you end that. With --live, the"
            " new cluster calls the old one's webhooks, and deletes what is past its limits, as soon as it runs"
        )
        raise refusal
    began = time.monotonic()
    config: NodeConfig | None = None
    try:
        logs = read_backup(source)
        restore_one = partial(restore_node, logs, empty=empty, drill=drill, no_retention=no_retention)
        manifest = logs[MAIN].manifest
        if given == "directory":
            assert directory is not None
            for flag in ("node", "cluster", "peers"):
                warn_if_typed(flag, "it applies only to --data; with --dir the nodes are named automatically")
            if is_cluster(directory):
                config, nodes, restored = _restore_members(restore_one, manifest, directory)
                name = config.cluster
            else:
                flags = " --drill" * drill + " --live" * live + " --no-retention" * no_retention
                _refuse_deployment(source, directory, flags)
                name, restored = _restore_cluster(restore_one, directory.absolute(), nodes=nodes, port=port)
            made: dict[str, Any] = {"directory": str(directory), "cluster": name, "node": None, "nodes": nodes}
            start = f"start it with: {output.command('cluster start', directory)}"
            if restored.push.providers:
                LocalPusher(directory).write_settings()  # so that there is a place for them
            providers_place = str(LocalPusher(directory).directory)
        else:
            ignored_flags = ["nodes", "port"]
            why_ignored = _ONLY_DIR
            if given == "file":
                ignored_flags += ["node", "cluster", "peers"]
                why_ignored = "the settings name the node and its members"
            for flag in ignored_flags:
                warn_if_typed(flag, why_ignored)
            if given == "file":
                assert file is not None
                config = _settings_in(file, manifest)
                data = config.data
            else:
                assert data is not None
                config = _settings(manifest, node, cluster, peers)
            with store_backup.made_whole(data.absolute()) as aside:
                restored = restore_one(aside, node=config.node, cluster=config.cluster, peers=config.peers)
            made = {"directory": str(data), "cluster": config.cluster, "node": config.node}
            start, providers_place = "start the node", "the directory of each new pusher.toml"
    except DamagedBackup as error:
        output.print_error(error, form=form)
        return output.PROBLEM_FOUND
    for name in sorted(logs.keys() - {MAIN, *(route.name for route in restored.routes)}):
        why = "main has no route to it: it was created after the backup of main, or removed before"
        output.warn(f"the log {name} is not restored, and stays in {logs[name].directory}: {why}", form=form)
    cluster_directory = directory if given == "directory" else None
    for warning in restored.push.warnings(providers_place, cluster_directory):
        output.warn(warning, form=form)
    if config is not None:
        _warn_of_new_ca(config, form)
    about = {"restored": str(source), **made, **asdict(restored.push)}
    print_summary(restored.logs, about, began, form, with_source=True)
    if output.is_table(form):
        for route in restored.routes:
            is_empty = all(restored_log.log != route.name for restored_log in restored.logs)
            state = "begins empty" if is_empty else "runs"
            output.echo(f"  log {route.name} {state} on {', '.join(route.nodes)}")
        output.note(start)
    return output.OK


def _warn_of_new_ca(config: NodeConfig, form: str) -> None:
    """Warns if the restored node has a new CA, which the old cluster's clients lack.

    A backup has no certificates. But ``init`` names a CA after its cluster, and a restored one has a new name.
    """
    from lanyinglog.cli.certificates import is_made_for

    if config.tls is not None and is_made_for(config.tls.ca, config.cluster):
        loss = f"{config.tls.ca} is a new CA, so the old cluster's clients need that file and new certificates"
        output.warn(f"{loss}. To keep theirs, restore into a directory from init --ca-from OLD instead", form=form)


def _settings(manifest: Manifest, node: str | None, cluster: str | None, peers: str | None) -> NodeConfig:
    """The name, cluster and members of the node given by ``--data``."""
    if node is None or cluster is None or peers is None:
        raise ConfigError("--data needs --id (the node's name), --cluster (a new name) and --peers (its members)")
    if cluster == manifest.cluster:
        raise ConfigError(f"--cluster {cluster} is the name of the old cluster: a restored one needs a new name")
    # Validate names and addresses here; the node would reject them only at startup.
    addresses = parse_members("--peers", peers)
    return NodeConfig(node, Path(), peers=addresses, cluster=parse_cluster("--cluster", cluster))


def _settings_in(file: Path, manifest: Manifest) -> NodeConfig:
    config = load_node_config(file)
    if config.cluster == manifest.cluster:
        raise ConfigError(
            f"{file} names the cluster {config.cluster!r}, as the old one was called, and a restored one needs a"
            " new name: write the files with init --cluster NAME"
        )
    return config


def _restore_members(
    restore_one: _RestoreNode, manifest: Manifest, directory: Path
) -> tuple[NodeConfig, int, Restored]:
    """Restores the nodes that ``directory`` has settings for, all or none. Also returns the settings of one of them,
    and their number."""
    for flag in ("nodes", "port"):
        warn_if_typed(flag, f"the settings in {directory} name the nodes and their ports")
    with exclusive(directory), ExitStack() as stack:
        files = [member.config_file for member in open_cluster(directory).members]
        asides = [stack.enter_context(store_backup.made_whole(load_node_config(file).data)) for file in files]
        for aside, config in zip(asides, [_settings_in(file, manifest) for file in files], strict=True):
            restored = restore_one(aside, node=config.node, cluster=config.cluster, peers=config.peers)
    return config, len(files), restored


def _refuse_deployment(source: Path, directory: Path, flags: str) -> None:
    """Raises if ``directory`` is from ``init``, for nodes whose data directories are on other machines."""
    if any(directory.glob("*/install.sh")):
        error = ConfigError(f"the nodes of {directory} run on other machines, and each is restored on its own")
        backup = shell_word(source.absolute()) + flags
        error.advice = (
            f"copy the backup to each node's machine, and give its path there to install.sh: sh install.sh {backup}"
        )
        raise error


def _restore_cluster(restore_one: _RestoreNode, target: Path, *, nodes: int, port: int) -> tuple[str, Restored]:
    """Creates a cluster in ``target`` with the backup restored on its nodes. Also returns its name."""
    with store_backup.made_whole(target) as aside:
        refuse_taken_ports(plan_members(target, nodes=nodes, port=port), are_new=True)
        made = create_cluster(aside, nodes=nodes, port=port)
        peers = {member.node: member.peer for member in made.members}
        for member in made.members:
            restored = restore_one(member.data, node=member.node, cluster=made.name, peers=peers)
        for route in restored.routes:
            _refuse_taken_ports_of(route, made.members)
    return made.name, restored


def _refuse_taken_ports_of(route: LogRoute, members: Sequence[LocalNode]) -> None:
    for member in members:
        if member.node not in route.nodes:
            continue
        for main_address in (member.client, member.peer):
            address = main_address.shifted(route.port_offset)
            if processes.is_taken(address):
                port = f"port {address.port} (of the log {route.name} at {member.node})"
                raise ProcessError(f"{port} is in use: stop the program that has it, or choose other ports with --port")
