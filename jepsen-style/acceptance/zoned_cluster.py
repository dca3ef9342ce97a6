"""A five-node cluster in three zones, run by ``lanyinglog dev --zones`` and controlled through its standard input."""

from __future__ import annotations

import contextlib
import json
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any

from acceptance.assertions import require
from acceptance.cluster import COMMAND_S_MAX, POLL_S, Row, command
from lanyinglog.cli import survey
from lanyinglog.cli.local.control import in_thread
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.errors import Unavailable
from lanyinglog.net.address import Address

NODES = 5
ZONES = ("a", "b", "c")


class ZonedCluster:
    """The nodes n1 to n5 in the zones a, b, c, a, b. Use `running_in_zones` to make one."""

    def __init__(self, distance_ms: float, port: int) -> None:
        self._port = port
        options = ("--nodes", str(NODES), "--zones", str(len(ZONES)), "--port", str(self._port))
        self._dev = subprocess.Popen(
            command("dev", *options, "--distance", f"{distance_ms}ms", "--format", "json"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
            bufsize=0,
        )
        self._ready = threading.Event()
        threading.Thread(target=self._listen, daemon=True).start()
        if not self._ready.wait(COMMAND_S_MAX):
            self.end()
            require(False, f"no cluster within {COMMAND_S_MAX:g} s")

    def _listen(self) -> None:
        assert self._dev.stdout is not None
        for line in self._dev.stdout:
            if json.loads(line)["event"] == "ready":
                self._ready.set()

    @property
    def servers(self) -> list[str]:
        return [f"127.0.0.1:{self._port + position}" for position in range(NODES)]

    def send_command(self, line: str) -> None:
        """Sends a command to ``dev``, for example ``start zone b``."""
        assert self._dev.stdin is not None
        self._dev.stdin.write(line.encode() + b"\n")

    def rows(self) -> list[Row]:
        """The current status of each node."""
        try:
            return in_thread(lambda: survey.rows_at([Address("127.0.0.1", self._port + i) for i in range(NODES)]))
        except Unavailable:
            return []

    def leader(self) -> Row:
        """The leader's row, once there is one."""
        return self._wait(lambda rows: next((row for row in rows if row["role"] == "leader"), None), "a leader")

    def kill_zone(self, zone: str) -> None:
        """Kills the nodes of ``zone``, and returns when none of them answers."""
        self.send_command(f"kill zone {zone}")
        self._wait(lambda rows: all(row["zone"] != zone or row["role"] == "unreachable" for row in rows), "the kill")

    def wait_healthy(self) -> None:
        """Returns when every node follows or leads, and has caught up."""
        self._wait(
            lambda rows: len(rows) == NODES and all(row["role"] in ("leader", "follower") for row in rows)
            and not any(row["catch_up"] or row["unconnected"] for row in rows),
            "all nodes back",
        )  # fmt: skip

    def _wait(self, find: Any, what: str) -> Any:
        deadline = time.monotonic() + COMMAND_S_MAX
        while not (found := find(rows := self.rows())):
            require(time.monotonic() < deadline, f"not within {COMMAND_S_MAX:g} s: {what}; {rows}")
            time.sleep(POLL_S)
        return found

    def end(self) -> None:
        """Stops all nodes."""
        self._dev.terminate()  # not Ctrl-C, which programs ignore if a shell has started them in the background
        self._dev.wait(COMMAND_S_MAX)


@contextlib.contextmanager
def running_in_zones(distance_ms: float) -> Iterator[ZonedCluster]:
    """A new cluster, with round trips of ``distance_ms`` between its zones."""
    with contextlib.ExitStack() as stack:
        zones = ZonedCluster(distance_ms, reserve_cluster_ports(stack, nodes=NODES))
        stack.callback(zones.end)
        yield zones
