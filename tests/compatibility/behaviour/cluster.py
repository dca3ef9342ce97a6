"""Three nodes of one version, with TLS, a signing key, and otherwise the default settings.

Each port for clients is behind a relay. The nodes advertise the relays, so a client that follows the leader is still
counted, and so is a follower that forwards to it.
"""

from __future__ import annotations

import json
import secrets
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from compatibility.behaviour.programs.deployment import Deployment
from compatibility.behaviour.relay import relaying
from compatibility.behaviour.versions import SetupError, Version
from support.certificates import Authority
from support.waiting import until

from lanyinglog.cli.local.ports import reserve_ports

LANYINGLOG = (sys.executable, "-m", "lanyinglog")
WAIT_S_MAX = 60
WARNINGS_BY_CHANCE = (
    "event_loop_stalled",  # a busy machine
    "disk_handover",  # a busy disk
    "disconnected during the TLS handshake",  # a client has found the leader, and drops its other attempts
    "' was removed",  # the pusher has missed a webhook's group before it has learnt of the webhook's removal
)


class Node:
    """The ports of a node, which are held until ``stack`` closes."""

    def __init__(self, name: str, stack: ExitStack) -> None:
        self.name = name
        self.peer_port = reserve_ports(stack)
        self.client = stack.enter_context(relaying(reserve_ports(stack)))
        self.web = stack.enter_context(relaying(reserve_ports(stack)))
        self.mqtt = stack.enter_context(relaying(reserve_ports(stack)))

    def status(self, token: str) -> dict[str, Any]:
        """Asks beside the relay, so that the request is not counted."""
        with closing(HTTPConnection("127.0.0.1", self.web.target_port, timeout=WAIT_S_MAX)) as connection:
            connection.request("GET", "/v1/status", headers={"Authorization": f"Bearer {token}"})
            return json.load(connection.getresponse())


class Cluster:
    """Starts the nodes in the new ``directory``, and kills them when ``stack`` closes. Call `wait_ready` next."""

    def __init__(self, version: Version, directory: Path, stack: ExitStack) -> None:
        self.version = version
        self.directory = directory
        self._log = directory / "servers.log"
        self._token = ""
        authority = Authority(directory)
        authority.issue("node", "127.0.0.1")
        authority.issue("app", "pusher.invalid")  # it has full permissions in every version
        (directory / "secret").touch(0o600)
        (directory / "secret").write_text(secrets.token_hex(32))
        self._nodes = [Node(name, stack) for name in ("n1", "n2", "n3")]
        self.relays = [relay for node in self._nodes for relay in (node.client, node.web, node.mqtt)]
        self.processes = [stack.enter_context(self._server("node", *self._flags(node))) for node in self._nodes]

    def wait_ready(self) -> None:
        """Waits for a leader, and creates the key of the pages and devices."""
        self._run("status", f"--wait={WAIT_S_MAX}")
        self._run("key", "add", "web", "--publish=>", "--subscribe=>", "--group=>", "--watch")
        self._token = self._run("token", "web.pem", "anna").strip()

    def deployment(self, name: str) -> Deployment:
        """Lists the nodes by their roles, because the counts depend on whether a client begins at the leader."""
        leader = until(self._leader, what="a leader", within_s=WAIT_S_MAX)
        followers = [node for node in self._nodes if node is not leader]
        return Deployment(
            name=name,
            package=str(self.version.root / "lanyinglog"),
            servers=[node.client.address for node in (*followers, leader)],
            web=followers[0].web.address,
            mqtt=followers[0].mqtt.address,
            token=self._token,
        )

    def commit_index(self) -> int:
        return max(node.status(self._token)["commit"] for node in self._nodes)

    def warnings(self) -> list[str]:
        """The lines that nodes and pushers have logged above the level info."""
        *whole_lines, _ = self._log.read_text().split("\n")
        return [line for line in whole_lines if _is_warning(line)]

    @contextmanager
    def pusher(self, servers: list[str]) -> Iterator[subprocess.Popen[bytes]]:
        settings = {
            "servers": servers,
            "tls_cert": "app.pem",
            "tls_key": "app.key",
            "tls_ca": "ca.pem",
            "allow_networks": ["127.0.0.1/32"],
        }
        lines = [f"{key} = {json.dumps(value)}\n" for key, value in settings.items()]
        (self.directory / "pusher.toml").write_text("".join(lines))
        with self._server("pusher", "--config=pusher.toml") as process:
            yield process

    @contextmanager
    def process(self, command: Sequence[str], *, stdout: Path, stderr: Path) -> Iterator[subprocess.Popen[bytes]]:
        """Runs ``command`` with this version's package, at most until the block ends."""
        with stdout.open("a") as output, stderr.open("a") as errors:
            process = subprocess.Popen(
                command,
                cwd=self.directory,
                env=self.version.environment(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    def _server(self, *words: str) -> AbstractContextManager[subprocess.Popen[bytes]]:
        return self.process([*LANYINGLOG, *words, "--log-format=json"], stdout=self._log, stderr=self._log)

    def _flags(self, node: Node) -> list[str]:
        peers = ",".join(f"{member.name}=127.0.0.1:{member.peer_port}" for member in self._nodes)
        clients = ",".join(f"{member.name}={member.client.address}" for member in self._nodes)
        return [
            f"--id={node.name}",
            f"--data={node.name}",
            f"--peers={peers}",
            f"--clients={clients}",
            f"--client-listen=127.0.0.1:{node.client.target_port}",
            f"--web-listen=127.0.0.1:{node.web.target_port}",
            f"--mqtt-tls-listen=127.0.0.1:{node.mqtt.target_port}",
            "--secret-file=secret",
            "--tls-ca=ca.pem",
            "--tls-cert=node.pem",
            "--tls-key=node.key",
            "--mqtt-tls-cert=node.pem",
            "--mqtt-tls-key=node.key",
        ]

    def _leader(self) -> Node | None:
        for node in self._nodes:
            if node.status(self._token).get("role") == "leader":
                return node
        return None

    def _run(self, *words: str) -> str:
        variables = {
            **self.version.environment(),
            "LANYINGLOG_SERVER": ",".join(node.client.address for node in self._nodes),
            "LANYINGLOG_TIMEOUT": str(WAIT_S_MAX),
            "LANYINGLOG_TLS_CA": "ca.pem",
            "LANYINGLOG_TLS_CERT": "app.pem",
            "LANYINGLOG_TLS_KEY": "app.key",
        }
        command = [*LANYINGLOG, *words]
        done = subprocess.run(
            command, cwd=self.directory, env=variables, capture_output=True, text=True, timeout=3 * WAIT_S_MAX
        )
        if done.returncode != 0:
            failure = f"lanyinglog {words[0]} failed on {self.version.name}: {done.stderr}"
            raise SetupError("\n".join([failure, *self.warnings()[-10:]]))
        return done.stdout


def _is_warning(line: str) -> bool:
    try:
        event = json.loads(line)
    except ValueError:
        return True  # such as a traceback
    return event["level"] != "info" and not any(text in line for text in WARNINGS_BY_CHANCE)
