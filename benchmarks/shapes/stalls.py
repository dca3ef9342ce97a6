"""The part ``requests``: for how long one of the `largest` requests holds the event loop of any server."""

from __future__ import annotations

import struct
import sys
import tempfile
from collections.abc import Mapping, Sequence
from itertools import chain, product
from pathlib import Path

from benchmarks.harness.revisions import extract
from benchmarks.harness.turns import Log
from benchmarks.processes import process_group
from benchmarks.shapes.cluster import ShapeCluster
from benchmarks.shapes.largest import RIGHTS, Requests
from benchmarks.shapes.readers import attach_readers, check_readers
from benchmarks.shapes.token_client import TokenClient
from benchmarks.system import TOPIC

PASS_S_MAX = 0.25
"""A quarter of the default election timeout."""
_PASS = struct.Struct("d")
_TIMED_NODE = Path(__file__).parents[1] / "overload" / "timed_node.py"


class _TimedCluster(ShapeCluster):
    def start(self, name: str, *more: str) -> None:
        super().start(name, "--election-timeout=10s", *more)  # the leader stays, also after a pass that is too long

    def _spawn(self, name: str, command: str, options: dict[str, str], more: Sequence[str]) -> None:
        (self.group.directory / f"{name}.pass").write_bytes(_PASS.pack(0))
        words = [sys.executable, "-P", str(_TIMED_NODE), f"{name}.pass", command, *chain(*options.items()), *more]
        self.group.spawn(name, words, environment={"PYTHONPATH": str(self.source)})

    def take_longest_pass_s(self) -> float:
        longest_s = 0.0
        for name in self.group.processes:
            with (self.group.directory / f"{name}.pass").open("r+b") as file:
                longest_s = max(longest_s, *_PASS.unpack(file.read()))
                file.seek(0)
                file.write(_PASS.pack(0))
        return longest_s


def run(requests: Mapping[str, Requests], revision: str | None, log: Log) -> list[str]:
    """Prints a line for each of ``requests`` at each place, with all `readers`. Returns those that stall a loop."""
    stalls = []
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as source, process_group() as group:
        if revision is not None:
            extract(revision, Path(source))
        cluster = _TimedCluster(group, None if revision is None else Path(source))
        cluster.start_all()
        cells = {f"u{number}": cell for number, cell in enumerate(product(requests, cluster.places))}
        with cluster.client() as backend:
            backend.ask("key_set", key=TOPIC, **RIGHTS)
            for user in cells:
                backend.rooms.add(user, [user])
        log("The longest pass of any server's loop in CPU time, its growth, and the answers. ! marks a stall.")
        group.wait_quiet()
        for user, (name, place) in cells.items():
            cluster.take_longest_pass_s()
            memory = {server: group.memory_bytes(server) for server in group.processes}
            ports, token = cluster.places[place], cluster.token(user)
            with TokenClient(ports, user, token) as readers, TokenClient(ports, user, token) as client:
                attach_readers(readers)
                group.wait_quiet()
                check_readers(readers)
                requests[name](client)
                group.wait_quiet()
                grown = max(group.memory_bytes(server) - before for server, before in memory.items())
            group.wait_quiet()
            if is_stall := (pass_s := cluster.take_longest_pass_s()) > PASS_S_MAX:
                stalls.append(f"{name}, {place}")
            answers = ", ".join(f"{count} x {answer}" for answer, count in sorted(client.answers.items()))
            log(f"  {name:26}{place}{pass_s * 1e3:7,.0f} ms{' !'[is_stall]}{grown / 1e6:5.0f} MB  {answers}")
    log("\n".join(["", f"{len(stalls)} passes of over {PASS_S_MAX * 1e3:.0f} ms", *stalls]))
    return stalls
