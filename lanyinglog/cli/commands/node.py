"""The ``node`` command: runs one node in the foreground, configured by a settings file, flags or both."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli.local.directory import ProcessError
from lanyinglog.cli.local.processes import claim, end_with_parent
from lanyinglog.cli.options import Command, option
from lanyinglog.cli.server_options import (
    limit_option,
    limits_of,
    open_network_option,
    public_port_options,
    setting_flag,
)
from lanyinglog.cli.terminal import output
from lanyinglog.node.settings import load_node_config
from lanyinglog.process.settings import set_by_variables


@click.command(cls=Command)
@option("--config", "file", type=click.Path(path_type=Path, dir_okay=False), help="TOML settings file.")
@click.option("--id", "node", metavar="ID", help="Node name, from a-z, 0-9 and -.")
@click.option("--data", metavar="DIR", help="Data directory.")
@click.option("--client-listen", metavar="H:P", help="Listen address for clients.  [127.0.0.1:7420]")
@click.option("--peer-listen", metavar="H:P", help="Listen address for peers.  [this node's address in --peers]")
@click.option("--peers", metavar="ID=H:P,...", help="Peer addresses of all members, including this one.")
@setting_flag("--join", "Start as a new node that waits to be added to a running cluster.")
@click.option(
    "--clients",
    metavar="ID=H:P,...",
    help="Client addresses of the members. Each node advertises its own to the others.  [--client-listen]",
)
@public_port_options
@click.option("--cluster", metavar="NAME", help="Cluster name. Nodes of another cluster are rejected.  [lanyinglog]")
@click.option("--secret-file", metavar="FILE", help="File with the peers' shared secret. Required beyond loopback.")
@click.option("--tls-cert", metavar="FILE", help="Node certificate. Enables TLS on the client and peer ports.")
@click.option("--tls-key", metavar="FILE", help="Private key of the node certificate.")
@click.option("--tls-ca", metavar="FILE", help="CA that signs node and client certificates.")
@click.option("--heartbeat", "heartbeat_s", metavar="DURATION", help="Raft heartbeat interval.  [0.1]")
@click.option("--election-timeout", "election_timeout_s", metavar="DURATION", help="Raft election timeout.  [1.0]")
@setting_flag("--across-regions", "Use a 0.3 s heartbeat and a 3 s election timeout, for round trips of 100 to 300 ms.")
@click.option("--zone", metavar="NAME", help="The node's failure domain, such as a data centre.")
@setting_flag("--preferred", "Move leadership back to this node whenever it is healthy.")
@click.option("--feature-level-max", metavar="N", help="Hold the feature level, so that an upgrade can be rolled back.")
@click.option("--log-format", metavar="FORMAT", help="text, json, or auto: text on a terminal.  [auto]")
@limit_option
@open_network_option
@click.option("--check", "only_checks", is_flag=True, help="Validate the settings and their files, and exit.")
def node(file: Path | None, limits: tuple[str, ...], only_checks: bool, **flags: Any) -> int:
    """Run one node in the foreground until SIGTERM or Ctrl-C.

    Flags override LANYINGLOG_<KEY> variables, which override --config. See docs/configuration.md.
    """
    config = load_node_config(file, environ=os.environ, flags={**flags, **limits_of(limits)})
    if only_checks:
        from lanyinglog.node.preflight import check_files

        check_files(config)
        encryption = "TLS" if config.tls else "no TLS"
        output.echo(
            f"ok: {config.node} of {len(config.peers)} nodes in {config.cluster}, {encryption}, data in {config.data}"
        )
        return output.OK
    end_with_parent(os.environ)
    with ExitStack() as stack:
        try:
            stack.enter_context(claim(config.data, node=config.node))
        except ProcessError as error:
            raise ProcessError(error.message + set_by_variables(config.sources)) from error
        from lanyinglog.node.node import run

        return run(config)
