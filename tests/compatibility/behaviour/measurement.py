"""Runs a program on each cluster at the same time, so that both meet the same load, and counts from outside."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from compatibility.behaviour.catalog import Program
from compatibility.behaviour.cluster import Cluster
from compatibility.behaviour.verdict import Observation, ProgramError

PROGRAM_S_MAX = 120
"""Only guards against a hang. A program takes a few seconds."""
SAMPLE_INTERVAL_S = 0.1


def observe(program: Program, name: str, clusters: Sequence[Cluster]) -> list[Observation]:
    """One observation for each cluster. ``name`` is for topics and groups, and must be new. Raises `ProgramError`."""
    with ExitStack() as stack:
        runs = [_Run(program, name, cluster, stack) for cluster in clusters]
        deadline = time.monotonic() + PROGRAM_S_MAX
        while running := [run for run in runs if run.is_running()]:
            if time.monotonic() > deadline:
                raise running[0].error(f"did not finish within {PROGRAM_S_MAX} s")
            for run in running:
                run.sample()
            time.sleep(SAMPLE_INTERVAL_S)
        return [run.observation() for run in runs]


class _Run:
    """A program on one cluster. Its processes end when ``stack`` closes."""

    def __init__(self, program: Program, name: str, cluster: Cluster, stack: ExitStack) -> None:
        self._cluster = cluster
        self._stdout = cluster.directory / f"{name}.out"
        self._stderr = cluster.directory / f"{name}.err"
        self._peaks: Counter[str] = Counter()
        self._check_nodes()
        deployment = cluster.deployment(name)
        self._totals_before = self._totals()
        self._warnings_before = len(cluster.warnings())
        command = [*program.command, json.dumps(asdict(deployment))]
        self._process = stack.enter_context(cluster.process(command, stdout=self._stdout, stderr=self._stderr))
        self._measured = self._process
        if program.measures_pusher:
            self._measured = stack.enter_context(cluster.pusher(deployment.servers))

    def is_running(self) -> bool:
        self._check_nodes()
        code = self._process.poll()
        if code:
            raise self.error(f"exited with {code}")
        return code is None

    def sample(self) -> None:
        client = _kernel_counts(self._measured.pid)
        self._note_peak("threads", client["Threads"])
        self._note_peak("MiB", client["VmHWM"] // 1024)
        for process in self._cluster.processes:
            # A node's whole resident size would include the pages of its data file.
            self._note_peak("node MiB", _kernel_counts(process.pid)["RssAnon"] // 1024)

    def observation(self) -> Observation:
        try:
            counts = json.loads(self._stdout.read_text())
        except ValueError:
            raise self.error("printed no counts") from None
        operations = counts.pop("operations")
        used = self._totals() - self._totals_before
        warnings = self._warnings()
        counts["bytes/op"] = used["bytes"] / operations
        counts["entries/op"] = used["entries"] / operations
        counts["connections"] = used["connections"]
        counts["warnings"] = len(warnings)
        return Observation({**counts, **self._peaks}, warnings)

    def error(self, what: str) -> ProgramError:
        return ProgramError("\n".join([f"{what} on {self._cluster.version.name}", *self._warnings()[-30:]]))

    def _check_nodes(self) -> None:
        for process in self._cluster.processes:
            if process.poll() is not None:
                failure = f"a node of {self._cluster.version.name} exited with {process.returncode}"
                raise ProgramError("\n".join([failure, *self._cluster.warnings()[-5:]]))

    def _note_peak(self, count: str, value: int) -> None:
        self._peaks[count] = max(self._peaks[count], value)

    def _totals(self) -> Counter[str]:
        return Counter(
            bytes=sum(relay.downloaded_bytes for relay in self._cluster.relays),
            connections=sum(relay.connections for relay in self._cluster.relays),
            entries=self._cluster.commit_index(),
        )

    def _warnings(self) -> list[str]:
        return self._cluster.warnings()[self._warnings_before :] + self._stderr.read_text().splitlines()


def _kernel_counts(pid: int) -> Counter[str]:
    """The threads of a process, and its sizes in KiB. The sizes are 0 if it has just exited."""
    counts: Counter[str] = Counter()
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        name, _, value = line.partition(":")
        if name in ("Threads", "VmHWM", "RssAnon"):
            counts[name] = int(value.split()[0])
    return counts
