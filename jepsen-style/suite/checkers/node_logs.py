"""Checks what the nodes have logged about themselves (docs/log-events.md)."""

from __future__ import annotations

import errno
import json
import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from suite.checkers.findings import Findings


def check_stalls(node: str, log: bytes, findings: Findings) -> None:
    """self-stall. Only CPU time of the event loop's thread counts. SIGSTOP, a slow disk and a busy machine cause lag
    too, but add nothing to that. A node's rate limit never drops its first such line."""
    for line in _events(log, "event_loop_stalled"):
        if line["cause"] == "cpu":
            description = f"{node} computed for {line['cpu_ms']:g} ms without yielding, at {line['timestamp']}"
            findings.add("self-stall", description, line)


def check_child_exits(name: str, log: bytes, findings: Findings) -> None:
    """node-ended, for the processes that a node or an edge supervises. Only the suite sends them SIGKILL.

    A killed log may restart while a copy-on-write disk is full. Its start needs space there (docs/disk.md).
    """
    ready: set[str] = set()
    for line in _events(log, "ready", "log_failed"):
        if line["event"] == "ready":
            ready.add(line.get("log", "main"))
            continue
        lacked_space_to_start = line["log"] not in ready and os.strerror(errno.ENOSPC) in line["why"]
        ready.discard(line["log"])
        if f"signal {signal.SIGKILL:d}" not in line["why"] and not lacked_space_to_start:
            findings.add("node-ended", f"{name}: the process of {line['log']} failed: {line['why']}", line)
    for line in _events(log, "edge_process_ended"):
        if f"signal {signal.SIGKILL:d}" not in line["how"] and "did not answer" not in line["how"]:
            findings.add("node-ended", f"{name}: its process {line['process']} ended: {line['how']}", line)


def exited_with_io_error(log: bytes) -> bool:
    """Whether a node logged EIO as the reason for its exit. One that ignores a failed sync soon exits too, because its
    log has a gap."""
    return any(os.strerror(errno.EIO) in line["why"] for line in _events(log, "node_stops"))


def _events(log: bytes, *names: str) -> Iterator[dict[str, Any]]:
    for text in log.splitlines():
        if any(name.encode() in text for name in names):
            with suppress(ValueError):  # SIGKILL can cut a line off
                line = json.loads(text)
                if line["event"] in names:
                    yield line
