"""A deployment from a release's ``init``, in which each process runs either that release or today's code."""

from __future__ import annotations

import json
import runpy
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil
from releases import Release

from acceptance.assertions import require
from acceptance.cluster import end_all
from acceptance.installation import EDGE, PUSHER, WAIT_S_MAX, Installation

ARCHIVER = "archiver"


class MixedInstallation(Installation):
    """A ``source`` is ``old``, which has the package of ``release``, or `TODAY`, to which it is upgraded."""

    def __init__(self, release: Release, directory: Path, stack: ExitStack) -> None:
        super().__init__(directory, stack)
        self.old = release.extract(directory / "release", "lanyinglog")
        self.old_version = runpy.run_path(str(self.old / "lanyinglog/_version.py"))["__version__"]
        self.archive = directory / "archive"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.environment.pop("PYTHONDONTWRITEBYTECODE", None)  # or each process would compile the release
        self._process_environment = dict(self.environment)  # servers must not get the administrator's certificate
        self.init(self.old)

    def run(self, source: Path, line: str, *, codes: tuple[int, ...] = (0,)) -> list[dict[str, Any]]:
        """The rows of a command that must exit with one of ``codes``."""
        done = self.execute(source, line.split())
        require(done.returncode in codes, f"`{line}` exited with {done.returncode}: {done.stderr.decode()}")
        return [json.loads(row) for row in done.stdout.splitlines() if row.startswith(b"{")]

    def spawn(self, source: Path, name: str, *arguments: object, **variables: str) -> None:
        """Starts Python with pipes for its input and output. Its errors go to `log_of`."""
        self.spawn_program(name, sys.executable, "-P", *arguments, PYTHONPATH=str(source), **variables)

    def spawn_program(self, name: str, *words: object, **variables: str) -> None:
        """Like `spawn`, for any program."""
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                list(map(str, words)),
                env=self._process_environment | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
                start_new_session=True,
            )
        self.processes[name] = self.stack.enter_context(process)
        self.stack.callback(_kill, process)

    def start(self, source: Path, name: str, **variables: str) -> None:
        if name == ARCHIVER:
            arguments, variables = ["archive", "run", self.archive, "--every", "0.5s"], self.admin_variables
        else:
            kind = {EDGE: "edge", PUSHER: "pusher"}.get(name, "node")
            arguments = [kind, "--config", self.files / name / f"{kind}.toml"]
        if name == PUSHER:
            arguments += ["--server", self.admin_variables["LANYINGLOG_SERVER"]]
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
