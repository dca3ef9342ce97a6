"""The ``pusher`` command: runs a pusher in the foreground."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli import tls_options
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.local.processes import TIE_VARIABLE, claim, end_with_parent
from lanyinglog.cli.local.pusher import LocalPusher, while_nodes_run
from lanyinglog.cli.log_format import exported_log_format
from lanyinglog.cli.options import Command, applies, cluster_options
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import Address
from lanyinglog.process.parsers import OFF
from lanyinglog.process.settings import TLS_KEYS, read_toml
from lanyinglog.pusher.settings import load_pusher_settings


@click.command(cls=Command)
@click.option("--config", "file", type=click.Path(path_type=Path, dir_okay=False), help="TOML settings file.")
@cluster_options("Local cluster directory, instead of --server. Its pusher's settings are the default.")
@click.option("--name", metavar="NAME", help="The name under which this process reports its status.  [the host's name]")
@click.option(
    "--allow-network",
    "allow_networks",
    multiple=True,
    metavar="CIDR",
    help="Allow receivers in this private network, and plain HTTP to them. Repeatable.",
)
@click.option("--metrics-listen", metavar="H:P", help="Listen address for /metrics and /ready.  [off]")
@click.option("--metrics-tls-listen", metavar="H:P", help="The same with TLS and client certificates.  [off]")
@click.option("--log-format", metavar="FORMAT", help="text, json, or auto: text on a terminal.  [auto]")
@click.option("--local", "is_local", is_flag=True, hidden=True)  # the one that `dev` and `cluster start` run
def pusher(
    file: Path | None,
    servers: tuple[Address, ...],
    directory: Path | None,
    allow_networks: tuple[str, ...],
    is_local: bool,
    **options: Any,
) -> int:
    """Deliver webhooks and notifications until SIGTERM or Ctrl-C. Several pushers may run at once.

    Options override LANYINGLOG_LOG_FORMAT, which overrides --config. See docs/pusher.md.
    """
    options["allow_networks"] = allow_networks or None
    if applies(click.get_current_context(), "directory", "servers") == "servers":
        options["servers"] = [str(server) for server in servers]
    is_wanted = None
    with ExitStack() as stack:
        if directory is not None:
            cluster = open_cluster(directory)
            local = LocalPusher(cluster.directory)
            if file is None and not is_local and is_claimed(local.data):  # that pusher has the port of these settings
                options["metrics_tls_listen"] = options["metrics_tls_listen"] or OFF
            file, options["servers"] = file or local.write_settings(), cluster.servers
            if is_local:
                end_with_parent(os.environ)
                stack.enter_context(claim(local.data, node=local.node))
                is_wanted = None if TIE_VARIABLE in os.environ else while_nodes_run(cluster)
        elif is_local:
            raise ConfigError("--local needs --dir")
        has_own_certificate = directory is not None and file is not None and "tls_cert" in read_toml(file)
        if not has_own_certificate and (tls := tls_options.files()) is not None:  # with --dir, they are a node's
            options |= zip(TLS_KEYS, tls.paths, strict=True)
        settings = load_pusher_settings(file, options, log_format=exported_log_format())
        from lanyinglog.pusher.process import run

        return run(settings, is_wanted=is_wanted)
