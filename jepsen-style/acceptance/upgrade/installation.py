"""A deployment from a release's ``init``, in which each process runs either that release or today's code."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import fork_server
import psutil
from releases import ROOT, Release

from acceptance.assertions import require
from acceptance.cluster import end_all
from acceptance.production.deployment import EDGE, HOSTS, NODES, PUSHER, WAIT_S_MAX
from lanyinglog.cli.local.ports import reserve_cluster_ports

ARCHIVER = "archiver"
TODAY = ROOT


class Installation:
    """A ``source`` is the directory that has the package: `TODAY`, or ``old``."""

    def __init__(self, release: Release, directory: Path, stack: ExitStack) -> None:
        self.directory, self.files, self._stack = directory, directory / "prod", stack
        self.old = release.extract(directory / "release", "lanyinglog")
        self.old_version = release.name
        self.archive = directory / "archive"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.port = reserve_cluster_ports(stack, nodes=1, logs=1)
        self._environment = {key: value for key, value in os.environ.items() if not key.startswith("LANYINGLOG_")}
        self._environment.pop("PYTHONDONTWRITEBYTECODE", None)  # or each process would compile the release
        hosts = f"--hosts {','.join(HOSTS[node] for node in NODES)} --edges {HOSTS[EDGE]}"
        self._of_admin: dict[str, str] = {}
        self.run(self.old, f"init --port {self.port} {hosts} --dir {self.files}")
        exports = shlex.split((self.files / "admin.env").read_text())
        self._of_admin = dict(word.split("=", 1) for word in exports if "=" in word)

    def run(self, source: Path, line: str, *, codes: tuple[int, ...] = (0,)) -> list[dict[str, Any]]:
        """The rows of a command that must exit with one of ``codes``."""
        environment = self._environment | self._of_admin | {"PYTHONPATH": str(source)}
        if source == TODAY:
            done = fork_server.run(line.split(), b"", environment, WAIT_S_MAX)
        else:
            command = [sys.executable, "-P", "-m", "lanyinglog", *line.split()]
            done = subprocess.run(
                command, env=environment, input=b"", capture_output=True, timeout=WAIT_S_MAX, check=False
            )
        require(done.returncode in codes, f"`{line}` exited with {done.returncode}: {done.stderr.decode()}")
        return [json.loads(row) for row in done.stdout.splitlines() if row.startswith(b"{")]

    def spawn(self, source: Path, name: str, *arguments: object, **variables: str) -> None:
        """Starts Python with pipes for its input and output. Its errors go to `log_of`."""
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-P", *map(str, arguments)],
                env=self._environment | variables | {"PYTHONPATH": str(source)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
                start_new_session=True,
            )
        self.processes[name] = self._stack.enter_context(process)
        self._stack.callback(_kill, process)

    def start(self, source: Path, name: str, **variables: str) -> None:
        if name == ARCHIVER:
            arguments, variables = ["archive", "run", self.archive, "--every", "0.5s"], self._of_admin
        else:
            kind = {EDGE: "edge", PUSHER: "pusher"}.get(name, "node")
            arguments = [kind, "--config", self.files / name / f"{kind}.toml"]
        if name == PUSHER:
            arguments += ["--server", self._of_admin["LANYINGLOG_SERVER"]]
        self.spawn(source, name, "-m", "lanyinglog", *arguments, **variables)

    def stop(self, name: str) -> None:
        process = self.processes[name]
        require(process.poll() is None, f"{name} has exited: {self.log_of(name)[-2_000:]}")
        process.terminate()
        require(process.wait(WAIT_S_MAX) == 0, f"{name} did not stop cleanly: {self.log_of(name)[-2_000:]}")

    def log_of(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()


def _kill(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        with suppress(psutil.NoSuchProcess):
            end_all([parent := psutil.Process(process.pid), *parent.children(recursive=True)])
