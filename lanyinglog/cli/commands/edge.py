"""The ``edge`` command: runs one edge in the foreground, configured by a settings file, flags or both."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli.local.processes import claim, end_with_parent
from lanyinglog.cli.options import Command, option
from lanyinglog.cli.server_options import limit_option, limits_of, open_network_option, public_port_options
from lanyinglog.cli.terminal import output
from lanyinglog.edge.settings import load_edge_config


@click.command(cls=Command)
@option("--config", "file", type=click.Path(path_type=Path, dir_okay=False), help="TOML settings file.")
@click.option("--server", "servers", metavar="H:P,...", help="Client addresses of some or all nodes.")
@click.option("--secret-file", metavar="FILE", help="File with the cluster's shared secret.")
@click.option("--id", "name", metavar="ID", help="Edge name, from a-z, 0-9 and -.  [host name and port]")
@click.option("--processes", metavar="N", help="Processes that share the ports, ideally one per core.  [1]")
@click.option("--client-listen", metavar="H:P", help="Listen address for clients, or off.  [127.0.0.1:7420]")
@public_port_options
@click.option("--tls-cert", metavar="FILE", help="Edge certificate. Enables TLS to the nodes and on the client port.")
@click.option("--tls-key", metavar="FILE", help="Private key of the edge certificate.")
@click.option("--tls-ca", metavar="FILE", help="CA that signs node and client certificates.")
@click.option("--slow-link", is_flag=True, default=None, help="The link to the nodes is slow: see docs/slow-links.md.")
@click.option("--log-format", metavar="FORMAT", help="text, json, or auto: text on a terminal.  [auto]")
@limit_option
@open_network_option
@click.option("--check", "only_checks", is_flag=True, help="Validate the settings and their files, and exit.")
@click.option("--lock-dir", type=click.Path(path_type=Path), hidden=True)  # how a local cluster finds its edges
def edge(file: Path | None, limits: tuple[str, ...], only_checks: bool, lock_dir: Path | None, **flags: Any) -> int:
    """Run an edge in the foreground until SIGTERM or Ctrl-C.

    An edge holds client connections in place of the nodes. It has no vote and no disk, so you can add and remove edges
    at any time. Flags override LANYINGLOG_<KEY> variables, which override --config. See docs/edges.md.
    """
    config = load_edge_config(file, environ=os.environ, flags={**flags, **limits_of(limits)})
    with ExitStack() as stack:
        if lock_dir is not None:
            stack.enter_context(claim(lock_dir, node=config.name or "edge"))
        from lanyinglog.edge.main import check_files, run

        check_files(config)
        if only_checks:
            servers, encryption = ", ".join(map(str, config.servers)), "TLS" if config.tls else "no TLS"
            output.echo(f"ok: an edge of {servers}, {encryption}, processes: {config.processes}")
            return output.OK
        end_with_parent(os.environ)
        return run(config)
