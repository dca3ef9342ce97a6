"""The commands ``init`` and ``cert``: the files of a cluster with TLS, and its further certificates."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

import click
from click.core import ParameterSource

from lanyinglog.access.certificates import METRICS_ONLY, RULE
from lanyinglog.cli.local.directory import ClusterDirectory, LocalNode
from lanyinglog.cli.options import Command, Count, directory_option, format_option, option
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import CLIENT_PORT
from lanyinglog.net.tls.context import REPLACE_CA
from lanyinglog.process.parsers import parse_cluster
from lanyinglog.text.escaping import command, shell_word

_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")
_DIRECTORY = directory_option(required=True, help="The directory that init wrote.")


@click.command(cls=Command)
@directory_option(required=True, help="A new or empty directory for the files.")
@click.option("--hosts", default="", metavar="HOST,...", help="Name or IP address of each node's machine.")
@click.option("--edges", default="", metavar="HOST,...", help="The same for machines that run an edge.")
@click.option("--balancer", metavar="HOST", help="Name of the edges' load balancer, for their certificates.")
@click.option("--cluster", "name", default="lanyinglog", show_default=True, metavar="NAME", help="Cluster name.")
@option("--port", type=Count(1, 65_000), default=CLIENT_PORT, help="Client port; peers use +100, HTTP +200.  [7420]")
@click.option("--extend", is_flag=True, help="Add --hosts or --edges to the cluster that init has written to --dir.")
@click.option(
    "--ca-from",
    type=click.Path(path_type=Path),
    metavar="DIRECTORY",
    help="Keep the CA that init wrote there, so that its clients' certificates stay valid, as for a restore.",
)
@format_option()
def init(
    directory: Path,
    hosts: str,
    edges: str,
    balancer: str | None,
    name: str,
    port: int,
    extend: bool,
    ca_from: Path | None,
    form: str,
) -> None:
    """Write a CA, certificates, the secret, settings, systemd units and Prometheus' files for a cluster with TLS.

    It starts nothing and contacts no host. It prints the commands that remain. See docs/deployment.md.
    """
    from lanyinglog.cli.provisioning import deployment

    node_hosts, edge_hosts = (
        [deployment.parse_host(host) for host in text.split(",") if host.strip()] for text in (hosts, edges)
    )
    if balancer is not None and not edge_hosts:
        raise ConfigError("--balancer is for the certificates of edges: give their hosts in --edges")
    balancer = balancer and deployment.parse_host(balancer)
    if extend:
        if ca_from is not None:
            raise ConfigError("--extend keeps the cluster's CA: omit --ca-from")
        _check_extension(node_hosts, edge_hosts)
        cluster, nodes, planned = deployment.extend_deployment(directory, node_hosts, edge_hosts, balancer)
    else:
        if not hosts:
            raise ConfigError("give the nodes' machines in --hosts, such as --hosts log1,log2,log3")
        nodes = list(deployment.plan_nodes(directory, node_hosts, port))
        cluster = ClusterDirectory(directory, parse_cluster("--cluster", name), tuple(nodes))
        planned = deployment.plan_edges(cluster, edge_hosts, balancer)
        deployment.write_deployment(cluster, planned, ca_from)
        if len(nodes) < 3 or len(nodes) % 2 == 0:
            tolerated = (len(nodes) - 1) // 2
            output.warn(f"{tolerated} of {len(nodes)} nodes may fail: use 3 or 5 in production", form=form)
    machines = [(node.directory, node.client.host) for node in nodes]
    machines += [(edge.directory, edge.client.host) for edge in planned]
    joining = nodes if extend else ()
    remaining = _remaining(cluster, machines, joining=joining)
    if not output.is_table(form):
        row = {"directory": str(directory), "cluster": cluster.name, "servers": cluster.servers}
        output.print_json(row | {"commands": remaining})
        return
    output.echo(f"wrote {directory}. Keep it private: its ca.key can sign any certificate. Next:")
    for line in remaining:
        output.echo(f"  {line}")
    if extend and nodes:
        output.echo(f"Then remove the line `join = true` from {nodes[0].config_file}, and from its installed copy.")
    monitoring = directory / "prometheus"
    if monitoring.is_dir():
        output.echo(f"For metrics and alerts, give {monitoring} to Prometheus: see docs/monitoring.md.")


def _check_extension(node_hosts: Sequence[str], edge_hosts: Sequence[str]) -> None:
    if not node_hosts and not edge_hosts:
        raise ConfigError("--extend needs the new machines: give --hosts or --edges")
    if len(node_hosts) > 1:
        raise ConfigError("nodes are added one at a time: give one host in --hosts")
    context = click.get_current_context()
    if ParameterSource.COMMANDLINE in map(context.get_parameter_source, ("name", "port")):
        raise ConfigError("--extend keeps the cluster's name and port: omit --cluster and --port")


def _remaining(
    cluster: ClusterDirectory, machines: Sequence[tuple[Path, str]], *, joining: Sequence[LocalNode]
) -> list[str]:
    from lanyinglog.cli.provisioning.deployment import ENVIRONMENT_FILE

    if cluster.members[0].client.is_loopback:
        return [output.command("cluster start", cluster.directory), output.command("doctor", cluster.directory)]
    unpack = "d=$(mktemp -d) && tar --no-same-owner -xC $d && sh $d/install.sh; s=$?; rm -r $d; exit $s"
    return [
        *(f"tar -cC {shell_word(own)} . | ssh root@{host} '{unpack}'" for own, host in machines),
        f". {shell_word(cluster.directory.absolute() / ENVIRONMENT_FILE)}",
        *(f"lanyinglog cluster add {node.node} --peer {shell_word(str(node.peer))}" for node in joining),
        "lanyinglog doctor",
    ]


@click.group()
def cert() -> None:
    """Issue and renew certificates with the CA that init wrote."""


@cert.command(cls=Command)
@click.argument("name", metavar="NAME")
@_DIRECTORY
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="A host of a new node or edge. May be repeated.")
@click.option("--metrics-only", is_flag=True, help="For a scraper: it has no permissions, and can only read metrics.")
@format_option()
def issue(name: str, directory: Path, hosts: tuple[str, ...], metrics_only: bool, form: str) -> None:
    """Write NAME.pem and NAME.key into --dir: a client's certificate, or with --host a node's.

    A client may do nothing until you add a rule for it: key add cert:NAME.
    """
    from lanyinglog.cli.certificates import CertificateAuthority
    from lanyinglog.cli.provisioning.deployment import parse_host

    if not _NAME.fullmatch(name):
        raise ConfigError(f"NAME must be 1 to 64 of A-Z a-z 0-9 _ . @ -, not {name!r}")
    common_name = name + METRICS_ONLY * metrics_only
    if metrics_only and (hosts or len(common_name) > 64):
        raise ConfigError(f"--metrics-only takes no --host, and a NAME of up to {64 - len(METRICS_ONLY)} characters")
    authority, file = CertificateAuthority.load(directory), directory / f"{name}.pem"
    if file.exists() or file.with_suffix(".key").exists():
        raise ConfigError(f"{file} or its private key exists: extend it with cert renew, or choose another name")
    row = _row(file, authority.issue(file, common_name, list(map(parse_host, hosts))).not_valid_after_utc)
    summary = (
        f"wrote {file} and {file.with_suffix('.key')}, valid until {row['ends']}; use them with {directory}/ca.pem"
    )
    output.print_result(row, summary, form=form)
    if not (hosts or metrics_only) and output.is_table(form):
        add_rule = command("key add", RULE + name)
        output.note(f"{name} may do nothing without a rule, such as: {add_rule} --publish TOPIC --subscribe FILTER")
        output.note(f"to give it all permissions: {add_rule} --full")


@cert.command(cls=Command)
@_DIRECTORY
@format_option()
def renew(directory: Path, form: str) -> None:
    """Extend all certificates in --dir. Their private keys stay, so only the .pem files have to be copied.

    If ca.pem has several CAs, the CA whose private key is ca.key reissues their certificates. See docs/tls.md.
    """
    from lanyinglog.cli.certificates import CA_FILE, CertificateAuthority

    authority = CertificateAuthority.load(directory)
    for file in sorted(directory.glob(f"*/{CA_FILE}")):
        if authority.add_to(file):
            output.warn(f"added the new CA to {file}: install that before any renewed certificate", form=form)
    renewed = {file: authority.renew(file) for file in sorted([*directory.glob("*.pem"), *directory.glob("*/*.pem")])}
    rows = [
        _row(file, certificate.not_valid_after_utc) for file, certificate in renewed.items() if certificate is not None
    ]
    for file, certificate in renewed.items():
        if certificate is None and file.name != CA_FILE and file.with_suffix(".key").exists():
            output.warn(f"{file} is not renewed, because no CA in {directory / CA_FILE} has issued it", form=form)
    ends = authority.certificate.not_valid_after_utc
    if any(certificate is not None and certificate.not_valid_after_utc == ends for certificate in renewed.values()):
        output.warn(f"no certificate outlasts its CA. Before {ends:%Y-%m-%d}, {REPLACE_CA}", form=form)
    output.print_rows(rows, ("file", "ends"), form=form, empty="no certificate of this CA")


def _row(file: Path, ends: datetime) -> dict[str, str]:
    return {"file": str(file), "ends": ends.date().isoformat()}
