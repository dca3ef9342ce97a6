"""The ``backup`` command: copies the logs of a cluster, while it runs or not.

This module turns the options into one of the `backup_sources`, and prints the result. `backing_up` does the rest.
"""

from __future__ import annotations

import os
import time
from datetime import UTC, datetime
from pathlib import Path

import click
from click.core import ParameterSource

from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.options import (
    Command,
    applies,
    directory_option,
    format_option,
    is_typed,
    option,
    warn_if_typed,
)
from lanyinglog.cli.recovery.backing_up import BackupPlan, Taken, take_all, take_one
from lanyinglog.cli.recovery.backup_contents import print_raw_summary, print_summary
from lanyinglog.cli.recovery.backup_sources import FromData, FromDirectory, FromRaw, Source, Streamed
from lanyinglog.cli.terminal import output
from lanyinglog.errors import (
    ConfigError,
)
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import CLIENT_PORT, Address, parse_addresses
from lanyinglog.store import raw_backup
from lanyinglog.store.backup import DamagedBackup, Manifest
from lanyinglog.store.layout import DATA_FILE

_PATH = click.Path(path_type=Path, file_okay=False)


@click.command(cls=Command)
@click.argument("target", type=_PATH)
@directory_option(required=False, help="Local cluster directory.")
@option("--node", metavar="ID", help="Node of --dir or --server to back up.  [a follower]")
@option("--data", type=_PATH, help="Data directory of one node, instead of --dir.")
@option(
    "--server",
    metavar="HOST:PORT[,...]",
    help="Client addresses of the cluster. Without --data, a node streams the backup. With --data, give it if the "
    "cluster is running.",
)
@click.option("--log", metavar="NAME", help="Back up only this log.  [all]")
@click.option(
    "--keep-uncommitted",
    is_flag=True,
    help="Keep all that the node of --data or --node has, even if there is a leader, and print where its log ends.",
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
    """Back up a cluster's logs to the new directory TARGET, and verify every entry of the copy.

    With --server alone the backup is streamed over the network, which needs admin rights. With --dir or --data, run the
    command on the node's machine. The backup contains every message acknowledged before it started, and all its logs
    end at one moment. If there is no leader, the backup has all entries of the node that it copies, and --dir chooses
    the most up-to-date node. Exits with 4 if a log is corrupt.
    """
    context = click.get_current_context()
    names_a_node = is_typed(context, "data") or is_typed(context, "node")
    if keep_uncommitted and not names_a_node:
        raise ConfigError("--keep-uncommitted needs a node: give --data or --node")
    began = time.monotonic()
    made = datetime.now(UTC).isoformat(timespec="seconds")
    source = _source(context, directory=directory, node=node, data=data, server=server)
    plan = BackupPlan(source, made, keep_uncommitted, form)
    data_is_one_log = data is not None and (data / DATA_FILE).is_file()
    try:
        if log is not None or data_is_one_log:
            manifests = [take_one(plan, log or MAIN, target.absolute())]
        else:
            manifests = take_all(plan, target.absolute())
    except DamagedBackup as error:
        output.print_error(error, form=form)
        return output.PROBLEM_FOUND
    _print_summary(manifests, target, began, form)
    is_uncut = len(manifests) > 1 and isinstance(source, FromData) and source.servers is None
    if is_uncut and not keep_uncommitted and data is not None and is_claimed(data):
        output.warn("the node is running, and without --server its logs do not end at the same moment", form=form)
    if keep_uncommitted:
        output.warn(
            "this backup may also have messages, rows and administrative changes whose clients got no answer, or an"
            " unknown outcome. It lacks what only the lost disks had: see docs/backup.md#after-most-disks-are-lost",
            form=form,
        )
    return output.OK


def _print_summary(manifests: list[Taken], target: Path, began: float, form: str) -> None:
    verified = [manifest for manifest in manifests if isinstance(manifest, Manifest)]
    if verified == manifests:
        print_summary(verified, {"backup": str(target)}, began, form)
    else:
        print_raw_summary(manifests, target, began, form)


def _source(
    context: click.Context, *, directory: Path | None, node: str | None, data: Path | None, server: str | None
) -> Source:
    """Where the options say that the logs come from. Raises `ConfigError` if they name no place, or two."""
    # LANYINGLOG_NODE also sets a node's own name. So it only selects among the nodes of --dir, and causes no error.
    is_node_exported = context.get_parameter_source("node") is ParameterSource.ENVIRONMENT
    if server is not None and _is_streamed(context, data):
        if is_node_exported:
            node = None
        return Streamed(_addresses(server), node)
    if data is not None and is_typed(context, "data") and raw_backup.is_raw(data):
        return FromRaw(data)

    given = applies(context, "directory", "data")
    if given is None:
        raise ConfigError(
            "backup needs --dir (a cluster directory), --data (one node's data directory) or --server (to stream it)"
        )
    if given == "data":
        assert data is not None
        warn_if_typed("node", "--data already selects the node")
        if server is None:
            return FromData(data, None)
        return FromData(data, _addresses(server))

    assert directory is not None
    if is_typed(context, "server"):
        raise ConfigError("--server can't be combined with --dir, which already names the nodes")
    cluster = open_cluster(directory)
    if any(member.node == node for member in cluster.members):
        return FromDirectory(directory, cluster, node)
    if node is None or is_node_exported:
        return FromDirectory(directory, cluster)
    raise ConfigError(f"--node {node}: {directory} has no such node")


def _is_streamed(context: click.Context, data: Path | None) -> bool:
    """Whether ``--server`` applies alone. As a flag it overrides LANYINGLOG_DIR, but it combines with ``--data``.

    LANYINGLOG_DATA counts only where a node has its data, because the image sets it in every container.
    """
    if is_typed(context, "data") or is_typed(context, "directory"):
        return False
    if data is not None and _holds_a_log(data):
        return False
    return is_typed(context, "server") or applies(context, "directory") is None


def _holds_a_log(data: Path) -> bool:
    return os.path.isfile(data / DATA_FILE) or os.path.isfile(data / MAIN / DATA_FILE)


def _addresses(server: str) -> tuple[Address, ...]:
    return parse_addresses("--server", server, default_port=CLIENT_PORT)
