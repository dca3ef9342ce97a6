"""The commands ``init`` and ``cert``: the files of a cluster with TLS, and its further certificates."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

import click

from lanyinglog.cli import output
from lanyinglog.cli.local.directory import ClusterDirectory
from lanyinglog.cli.options import Command, Count, directory_option, format_option, option
from lanyinglog.errors import ConfigError
from lanyinglog.format.escaping import shell_word
from lanyinglog.net.address import CLIENT_PORT
from lanyinglog.node.settings import parse_cluster

_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")
_DIRECTORY = directory_option(required=True, help="The directory that init wrote.")


@click.command(cls=Command)
@directory_option(required=True, help="A new or empty directory for the files.")
@click.option("--hosts", required=True, metavar="HOST,...", help="Name or IP address of each node's machine.")
@click.option("--edges", default="", metavar="HOST,...", help="The same for machines that run an edge.")
@click.option("--balancer", metavar="HOST", help="Name of the edges' load balancer, for their certificates.")
@click.option("--cluster", "name", default="lanyinglog", show_default=True, metavar="NAME", help="Cluster name.")
@option("--port", type=Count(1, 65_000), default=CLIENT_PORT, help="Client port; peers use +100, HTTP +200.  [7420]")
@format_option()
def init(directory: Path, hosts: str, edges: str, balancer: str | None, name: str, port: int, form: str) -> int:
    """Write a CA, certificates, the cluster secret, settings and systemd units for a cluster with TLS.

    It starts nothing and contacts no host. It prints the commands that remain. See docs/deployment.md.
    """
    from lanyinglog.cli.provisioning.deployment import parse_host, plan_edges, plan_nodes, write_deployment

    nodes = plan_nodes(directory, [parse_host(one) for one in hosts.split(",") if one.strip()], port)
    cluster = ClusterDirectory(directory, parse_cluster("--cluster", name), nodes)
    edge_hosts = [parse_host(one) for one in edges.split(",") if one.strip()]
    if balancer is not None and not edge_hosts:
        raise ConfigError("--balancer is for the certificates of edges: give their hosts in --edges")
    planned = plan_edges(cluster, edge_hosts, balancer and parse_host(balancer))
    write_deployment(cluster, planned)
    remaining = _remaining(cluster, [(one.directory, one.client.host) for one in planned])
    if len(nodes) < 3 or len(nodes) % 2 == 0:
        tolerated = (len(nodes) - 1) // 2
        output.warn(f"{len(nodes)} nodes tolerate the loss of {tolerated}: use 3 or 5 in production", form=form)
    if not output.is_table(form):
        row = {"directory": str(directory), "cluster": name, "servers": cluster.servers}
        output.print_json(row | {"commands": remaining})
        return output.OK
    output.echo(f"wrote {directory}. Keep it private: its ca.key can sign any certificate. Next:")
    for line in remaining:
        output.echo(f"  {line}")
    return output.OK


def _remaining(cluster: ClusterDirectory, edges: Sequence[tuple[Path, str]]) -> list[str]:
    from lanyinglog.cli.provisioning.deployment import ENVIRONMENT_FILE

    if cluster.members[0].client.is_loopback:
        return [output.command("cluster start", cluster.directory), output.command("doctor", cluster.directory)]
    unpack = "d=$(mktemp -d) && tar -xC $d && sh $d/install.sh; s=$?; rm -r $d; exit $s"
    machines = [*((one.directory, one.client.host) for one in cluster.members), *edges]
    return [
        *(f"tar -cC {shell_word(own)} . | ssh root@{host} '{unpack}'" for own, host in machines),
        f". {shell_word(cluster.directory.absolute() / ENVIRONMENT_FILE)}",
        "lanyinglog doctor",
    ]


@click.group()
def cert() -> None:
    """Issue and renew certificates with the CA that init wrote."""


@cert.command(cls=Command)
@click.argument("name", metavar="NAME")
@_DIRECTORY
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="A host of a new node or edge. May be repeated.")
@format_option()
def issue(name: str, directory: Path, hosts: tuple[str, ...], form: str) -> int:
    """Write NAME.pem and NAME.key into --dir: a client's certificate, or with --host a node's.

    A client has all permissions until you add a rule for it: key add cert:NAME.
    """
    from lanyinglog.cli.provisioning.certificates import CertificateAuthority
    from lanyinglog.cli.provisioning.deployment import parse_host

    if not _NAME.fullmatch(name):
        raise ConfigError(f"NAME must be 1 to 64 of A-Z a-z 0-9 _ . @ -, not {name!r}")
    authority, file = CertificateAuthority.load(directory), directory / f"{name}.pem"
    if file.exists() or file.with_suffix(".key").exists():
        raise ConfigError(f"{file} or its key exists: extend it with cert renew, or choose another name")
    row = _row(file, authority.issue(file, name, list(map(parse_host, hosts))).not_valid_after_utc)
    summary = (
        f"wrote {file} and {file.with_suffix('.key')}, valid until {row['ends']}; use them with {directory}/ca.pem"
    )
    output.print_result(row, summary, form=form)
    return output.OK


@cert.command(cls=Command)
@_DIRECTORY
@format_option()
def renew(directory: Path, form: str) -> int:
    """Extend all certificates in --dir. Their keys stay, so only the .pem files have to be copied."""
    from lanyinglog.cli.provisioning.certificates import CertificateAuthority

    authority = CertificateAuthority.load(directory)
    renewed = {file: authority.renew(file) for file in sorted([*directory.glob("*.pem"), *directory.glob("*/*.pem")])}
    rows = [_row(file, one.not_valid_after_utc) for file, one in renewed.items() if one is not None]
    output.print_rows(rows, ("file", "ends"), form=form, empty="no certificate of this CA")
    return output.OK


def _row(file: Path, ends: datetime) -> dict[str, str]:
    return {"file": str(file), "ends": ends.date().isoformat()}
