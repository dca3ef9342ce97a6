"""The files of a cluster from ``lanyinglog init`` on loopback, and the commands of its administrator."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import fork_server
from releases import ROOT

from acceptance.assertions import require
from lanyinglog.cli.local.ports import reserve_cluster_ports

HOSTS = {"n1": "127.0.0.1", "n2": "127.0.0.2", "n3": "127.0.0.3", "e1": "127.0.0.4"}
NODES, EDGE, PUSHER = ("n1", "n2", "n3"), "e1", "pusher"
WAIT_S_MAX = 120
"""It only guards against a hang."""
TODAY = ROOT


class Installation:
    """Three nodes, an edge and a pusher, whose files `init` writes below ``directory``. Subclasses run the processes.

    A ``source`` is the directory that has the package: `TODAY`, or that of a release.
    """

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.files = directory / "prod"
        self.stack = stack
        self.port = reserve_cluster_ports(stack, nodes=1, logs=1)
        self.environment = {key: value for key, value in os.environ.items() if not key.startswith("LANYINGLOG_")}
        """The variables of commands. `init` adds the administrator's."""
        self.admin_variables: dict[str, str] = {}
        """What ``admin.env`` exports."""

    def init(self, source: Path, *options: str) -> None:
        """Runs the ``init`` of ``source``, and reads the ``admin.env`` that it writes."""
        hosts = ",".join(HOSTS[node] for node in NODES)
        words = ["init", *options, "--port", str(self.port), "--hosts", hosts, "--edges", HOSTS[EDGE]]
        done = self.execute(source, [*words, "--dir", str(self.files)])
        require(done.returncode == 0, f"`init` exited with {done.returncode}: {done.stderr.decode()}")
        exports = shlex.split((self.files / "admin.env").read_text())
        self.admin_variables = dict(word.split("=", 1) for word in exports if "=" in word)
        self.environment |= self.admin_variables

    def execute(
        self, source: Path, words: Sequence[str], *, timeout_s: float = WAIT_S_MAX
    ) -> subprocess.CompletedProcess[bytes]:
        """Runs a command of ``source``, whatever its exit code."""
        if source == TODAY:
            return fork_server.run(words, b"", self.environment, timeout_s)
        command = [sys.executable, "-P", "-m", "lanyinglog", *words]
        environment = self.environment | {"PYTHONPATH": str(source)}
        return subprocess.run(command, env=environment, input=b"", capture_output=True, timeout=timeout_s, check=False)
