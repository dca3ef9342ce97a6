"""The directory that ``lanyinglog init`` writes. docs/deployment.md describes its files.

Each subdirectory is complete, so that it can be copied to its node's or edge's machine. If all hosts are on loopback,
the whole is also a local cluster's directory (`cli.local.directory`).
"""

from __future__ import annotations

import secrets
import shlex
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from lanyinglog.cli.local.directory import SECRET_FILE, ClusterDirectory, LocalNode, save_cluster
from lanyinglog.cli.local.edges import EDGES_MAX
from lanyinglog.cli.provisioning.certificates import CA_FILE, CertificateAuthority, write_private
from lanyinglog.errors import ConfigError
from lanyinglog.limits import MEMBERS_MAX
from lanyinglog.net.address import PEER_PORT_OFFSET, WEB_PORT_OFFSET, Address, check_host, parse_address

ADMIN = "admin"
ENVIRONMENT_FILE = "admin.env"
SETTINGS, DATA, PROGRAM = "/etc/lanyinglog", "/var/lib/lanyinglog", "/opt/lanyinglog/bin/lanyinglog"
METRICS_PORT = 9420
NODE_FILES, EDGE_FILES = 20_000, 100_000
"""The open files that each process may have, for the default of ``connections_max``."""

_UNIT = """\
[Unit]
Description=lanyinglog {command}
After=network-online.target
Wants=network-online.target

[Service]
ExecStart={program} {command} --config {settings}/{command}.toml
User=lanyinglog
{state}Restart=on-failure
RestartSec=2
KillMode=mixed
TimeoutStopSec=30
LimitNOFILE={files}
NoNewPrivileges=true
ProtectSystem=strict
ProtectHome=true
PrivateTmp=true

[Install]
WantedBy=multi-user.target
"""
"""With ``KillMode=mixed`` only the main process gets SIGTERM, and it stops its children in order."""
_INSTALL = f"""\
#!/bin/sh
# Run this as root on the {{role}}'s machine. It overwrites the settings in {SETTINGS}, and restarts nothing that runs.
set -eu
cd "$(dirname "$0")"
test -x {PROGRAM} || {{{{ echo "install lanyinglog as {PROGRAM} first: see docs/deployment.md" >&2; exit 1; }}}}
id lanyinglog >/dev/null 2>&1 || useradd --system lanyinglog
install -d -o lanyinglog -m 700 {{directories}}
install -o lanyinglog -m 600 ./*.toml ./*.pem ./*.key {SECRET_FILE} {SETTINGS}
runuser -u lanyinglog -- {PROGRAM} {{role}} --config {SETTINGS}/{{role}}.toml --check
install -m 644 ./*.service /etc/systemd/system
systemctl daemon-reload
systemctl enable --now {{units}}
"""


@dataclass(frozen=True, slots=True)
class PlannedEdge:
    """``hosts`` are the names in its certificate."""

    name: str
    client: Address
    directory: Path
    hosts: tuple[str, ...]


def parse_host(text: str) -> str:
    """A host name or IP address at which a node can be reached. Raises `ConfigError`."""
    host = text.strip().removeprefix("[").removesuffix("]").lower()
    if host.count(":") == 1 or "/" in host:
        raise ConfigError(f"{text!r} is not only a host: leave out the port, which --port sets, and any scheme")
    try:
        address = parse_address("host", (host, 1))
    except ConfigError:
        raise ConfigError(f"{text!r} is not a host name or IP address") from None
    check_host("host", address)
    if address.is_wildcard:
        raise ConfigError(f"{host} is not an address at which others can reach a node")
    return host


def plan_nodes(directory: Path, hosts: Sequence[str], port: int) -> tuple[LocalNode, ...]:
    """The nodes n1, n2 ... on ``hosts``. Raises `ConfigError`."""
    if not 1 <= len(hosts) <= MEMBERS_MAX:
        raise ConfigError(f"a cluster has 1 to {MEMBERS_MAX} hosts, not {len(hosts)}")
    if len(set(hosts)) < len(hosts):
        raise ConfigError("each node needs a host of its own. On one machine, use 127.0.0.1,127.0.0.2,127.0.0.3")
    if len({Address(host, port).is_loopback for host in hosts}) > 1:
        raise ConfigError("other machines can't reach a host on loopback: give every node's name in the network")
    return tuple(
        LocalNode(f"n{at}", Address(host, port), Address(host, port + PEER_PORT_OFFSET), directory / f"n{at}")
        for at, host in enumerate(hosts, start=1)
    )


def plan_edges(cluster: ClusterDirectory, hosts: Sequence[str], balancer: str | None) -> list[PlannedEdge]:
    """The edges e1, e2 ... on ``hosts``, at the nodes' port. Clients may dial ``balancer``. Raises `ConfigError`."""
    first = cluster.members[0].client
    if len({*hosts, *(one.client.host for one in cluster.members)}) < len(hosts) + len(cluster.members):
        raise ConfigError("each edge needs a host of its own, which is not a node's")
    if any(Address(host, first.port).is_loopback != first.is_loopback for host in hosts):
        raise ConfigError("either all nodes and edges are on loopback, or none")
    if first.is_loopback and len(hosts) > EDGES_MAX:
        raise ConfigError(f"a cluster on one machine has at most {EDGES_MAX} edges, not {len(hosts)}")
    others = () if balancer is None else (balancer,)
    return [
        PlannedEdge(f"e{at}", Address(host, first.port), cluster.directory / f"e{at}", (host, *others))
        for at, host in enumerate(hosts, start=1)
    ]


def write_deployment(cluster: ClusterDirectory, edges: Sequence[PlannedEdge] = ()) -> None:
    """Creates the directory of ``cluster``, which must be empty or absent. After a failure it is left empty."""
    directory = cluster.directory
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise ConfigError(f"{directory} is not empty, and its certificates may be in use: choose another directory")
    try:
        _write_files(cluster, edges)
    except BaseException:
        for made in directory.iterdir():
            shutil.rmtree(made) if made.is_dir() else made.unlink()
        raise


def _write_files(cluster: ClusterDirectory, edges: Sequence[PlannedEdge]) -> None:
    directory, secret = cluster.directory, secrets.token_hex(32) + "\n"
    authority = CertificateAuthority.create(directory, f"{cluster.name[:61]} CA")
    authority.issue(directory / f"{ADMIN}.pem", ADMIN)
    write_private(directory / SECRET_FILE, secret)
    (directory / ENVIRONMENT_FILE).write_text(_environment(cluster), encoding="utf-8")
    for own in (*(node.directory for node in cluster.members), *(edge.directory for edge in edges)):
        own.mkdir(mode=0o700)
        shutil.copy(directory / CA_FILE, own)
        write_private(own / SECRET_FILE, secret)
    for edge in edges:
        authority.issue(edge.directory / "edge.pem", edge.name, edge.hosts)
        _write_edge(edge, cluster)
    for node in cluster.members:
        authority.issue(node.directory / "node.pem", node.node, [node.client.host])
        node.config_file.write_text(_node_settings(node, cluster), encoding="utf-8")
        if not node.client.is_loopback:
            authority.issue(node.directory / "pusher.pem", "pusher")
            _write_services(node, cluster)
    if cluster.members[0].client.is_loopback:
        save_cluster(cluster)


def _environment(cluster: ClusterDirectory) -> str:
    files = {"TLS_CERT": f"{ADMIN}.pem", "TLS_KEY": f"{ADMIN}.key", "TLS_CA": CA_FILE}
    values = {"SERVER": cluster.servers} | {
        name: str(cluster.directory.absolute() / one) for name, one in files.items()
    }
    return "".join(f"export LANYINGLOG_{name}={shlex.quote(value)}\n" for name, value in values.items())


def _listen_address(public: Address) -> Address:
    """A machine's public address may be translated, and so not be one that it can bind."""
    return public if public.is_loopback else Address("::" if ":" in public.host else "0.0.0.0", public.port)


def _shared_settings(client: Address, certificate: str) -> list[str]:
    """The settings that nodes and edges have in common, after their client port."""
    web = Address(client.host if client.is_loopback else "127.0.0.1", client.port + WEB_PORT_OFFSET)
    return [
        f'web_listen = "{web}"  # needs tokens; for browsers, put a reverse proxy in front',
        *([] if client.is_loopback else [f'metrics_listen = "127.0.0.1:{METRICS_PORT}"  # has no authentication']),
        f'secret_file = "{SECRET_FILE}"',
        *_tls_settings(certificate),
    ]


def _node_settings(node: LocalNode, cluster: ClusterDirectory) -> str:
    lines = [
        "# See docs/configuration.md. Relative paths begin at this file's directory.",
        f'node = "{node.node}"',
        f'cluster = "{cluster.name}"',
        f'data = "{"data" if node.client.is_loopback else DATA}"',
        f'client_listen = "{_listen_address(node.client)}"',
        f'peer_listen = "{_listen_address(node.peer)}"',
        *_shared_settings(node.client, "node"),
        "",
        "[peers]",
        *(f'{one.node} = "{one.peer}"' for one in cluster.members),
        "",
        "[clients]",
        *(f'{one.node} = "{one.client}"' for one in cluster.members),
    ]
    return "\n".join(lines) + "\n"


def _tls_settings(name: str) -> list[str]:
    return [f'tls_cert = "{name}.pem"', f'tls_key = "{name}.key"', f'tls_ca = "{CA_FILE}"']


def _write_services(node: LocalNode, cluster: ClusterDirectory) -> None:
    pusher = ["# See docs/pusher.md.", _servers_setting(cluster), *_tls_settings("pusher")]
    unit = {"program": PROGRAM, "settings": SETTINGS, "files": NODE_FILES}
    for name, text in {
        "pusher.toml": "\n".join(pusher) + "\n",
        "lanyinglog.service": _UNIT.format(command="node", state="StateDirectory=lanyinglog\n", **unit),
        "lanyinglog-pusher.service": _UNIT.format(command="pusher", state="", **unit),
        "install.sh": _INSTALL.format(
            role="node", directories=f"{SETTINGS} {DATA}", units="lanyinglog lanyinglog-pusher"
        ),
    }.items():
        (node.directory / name).write_text(text, encoding="utf-8")


def _servers_setting(cluster: ClusterDirectory) -> str:
    servers = ", ".join(f'"{one.client}"' for one in cluster.members)
    return f"servers = [{servers}]"


def _write_edge(edge: PlannedEdge, cluster: ClusterDirectory) -> None:
    settings = [
        "# See docs/edges.md. Relative paths begin at this file's directory.",
        _servers_setting(cluster),
        "processes = 1  # raise it to the number of cores",
        f'name = "{edge.name}"' if edge.client.is_loopback else "drain_s = 5  # until a load balancer sees /ready fail",
        f'client_listen = "{_listen_address(edge.client)}"',
        *_shared_settings(edge.client, "edge"),
    ]
    files = {"edge.toml": "\n".join(settings) + "\n"}
    if not edge.client.is_loopback:
        files["lanyinglog-edge.service"] = _UNIT.format(
            command="edge", state="", program=PROGRAM, settings=SETTINGS, files=EDGE_FILES
        )
        files["install.sh"] = _INSTALL.format(role="edge", directories=SETTINGS, units="lanyinglog-edge")
    for name, text in files.items():
        (edge.directory / name).write_text(text, encoding="utf-8")
