"""Ports for the servers of tests. No other process of a test run gets them, even while the server is down."""

from __future__ import annotations

from contextlib import ExitStack

from lanyinglog.cli.local.ports import reserve_cluster_ports

RESERVED = ExitStack()
"""``conftest.py`` closes it after each test module, to stay within the limit of open files."""


def free_port(*, nodes: int = 3, edges: int = 0, logs: int = 2) -> int:
    """The base port of a cluster of ``nodes`` nodes, which may create ``logs`` logs. All its ports are reserved until
    the test module ends.

    The default has room for logs, because a log without reserved ports may take those of another test.
    """
    return reserve_cluster_ports(RESERVED, nodes=nodes, edges=edges, logs=logs)


def dead_address() -> str:
    """An address that refuses connections until the test module ends."""
    return f"127.0.0.1:{free_port(nodes=1, logs=0)}"
