"""Runs the command line as a user does, and starts clusters of real processes with it."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import fork_server

from lanyinglog.cli.local.control import LocalCluster
from lanyinglog.cli.local.directory import create_cluster, is_cluster, open_cluster
from lanyinglog.cli.local.processes import last_lines

RUN_S_MAX = 120
ANSWER_S = 20
"""How long ``status`` and ``doctor`` wait for a node here. By default they call it unreachable after 2 s."""
CHECKS_OF_THE_MACHINE = ("disk room", "disk speed", "distances")
"""The checks of ``doctor`` that a healthy cluster of a test may fail."""
_READ_AT_STARTUP = ("PYTHON", "LANG", "LC_", "TZ")
"""Prefixes of variables that only a new interpreter obeys."""


@dataclass(frozen=True)
class Result:
    """The result of one run of the program."""

    code: int
    out: bytes
    err: str

    @property
    def rows(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.out.splitlines()]


def run(*arguments: str, stdin: bytes = b"", environment: dict[str, str] | None = None) -> Result:
    """Runs ``lanyinglog arguments`` without a terminal."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith("LANYINGLOG_")}
    if arguments[:1] in (("status",), ("doctor",)) or arguments[:2] == ("cluster", "status"):
        kept["LANYINGLOG_TIMEOUT"] = str(ANSWER_S)
    variables = {**kept, **(environment or {})}
    if any(name.startswith(_READ_AT_STARTUP) for name in environment or {}):
        command = [sys.executable, "-m", "lanyinglog", *arguments]
        done = subprocess.run(command, input=stdin, capture_output=True, timeout=RUN_S_MAX, check=False, env=variables)
    else:
        done = fork_server.run(arguments, stdin, variables, RUN_S_MAX)
    result = Result(done.returncode, done.stdout, done.stderr.decode())
    if result.code != 0:  # pytest shortens the values in a failed assertion, but shows all of stderr
        print(f"lanyinglog {shlex.join(arguments)!a:.500} exited with {result.code}:\n{result.err}", file=sys.stderr)
    return result


@dataclass(frozen=True)
class Cluster:
    """A local cluster of three nodes in ``directory``, whose first client port is ``port``.

    It is started and stopped by the real commands, because tests assert on their output.
    """

    directory: Path
    port: int
    with_pusher: bool = False
    """A pusher is one more client, which connects at a time of its own, and it takes the jobs of a test's pusher."""
    election_timeout_s: float | None = 5.0
    """No node asks for an election before half of this, so a leader outlasts a stall of 2 s. One that is killed is
    still replaced at once. None keeps the default, for a test that freezes the leader."""

    @property
    def server(self) -> str:
        return f"127.0.0.1:{self.port}"

    def start(self) -> Result:
        """Starts the nodes that are not running. If that fails, the test's report shows why, in full."""
        if self.election_timeout_s is not None:
            self._set_election_timeout()
        options = () if self.with_pusher else ("--no-pusher",)
        started = run("cluster", "start", "--dir", str(self.directory), "--port", str(self.port), *options)
        if started.code != 0:
            for log in sorted(self.directory.rglob("*.log")):
                print(f"{log} ends with:", *last_lines(log), sep="\n", file=sys.stderr)
        return started

    def _set_election_timeout(self) -> None:
        if not is_cluster(self.directory):
            create_cluster(self.directory, port=self.port)
        for member in open_cluster(self.directory).members:
            settings = member.config_file.read_text()
            if "election_timeout_s" not in settings:
                member.config_file.write_text(f"election_timeout_s = {self.election_timeout_s}\n{settings}")

    def stop(self) -> Result:
        return run("cluster", "stop", "--dir", str(self.directory))

    def status(self) -> Result:
        return run("cluster", "status", "--dir", str(self.directory))

    def roles(self) -> tuple[dict[str, Any], list[dict[str, Any]]]:
        """The rows of the leader and of its followers. It waits for the end of an election."""
        nodes = LocalCluster(self.directory, answer_s=ANSWER_S)
        deadline = time.monotonic() + RUN_S_MAX
        while True:
            leader = nodes.leader(timeout_s=RUN_S_MAX)
            others = [row for row in nodes.rows() if row["node"] != leader["node"] and row["role"] != "unreachable"]
            if all(row["role"] == "follower" and row["term"] == leader["term"] for row in others):
                return dict(leader), [dict(row) for row in others]
            assert time.monotonic() < deadline, (leader, others)

    def leader_pid(self) -> int:
        """The process to kill for a fail-over."""
        leader, _ = self.roles()
        return int(leader["pid"])


class Dev:
    """``lanyinglog dev`` as a subprocess: it reads commands, and prints events."""

    def __init__(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "lanyinglog", "dev", "--format", "json", *arguments]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True, bufsize=0
        )

    def type(self, line: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(line.encode() + b"\n")

    def wait(self, event: str) -> dict[str, Any]:
        """The next ``event``. Others before it are skipped."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            parsed: dict[str, Any] = json.loads(line)
            if parsed["event"] == event:
                return parsed
        raise AssertionError(f"it ended before {event}")

    def end(self) -> int:
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(30)
