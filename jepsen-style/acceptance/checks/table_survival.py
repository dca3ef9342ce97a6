"""A table's rows survive a trim, ``kill -9`` of all nodes, the loss of each disk, and backup and restore."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterable
from contextlib import ExitStack
from typing import Any

from acceptance.assertions import require
from acceptance.cluster import POLL_S, Cluster, run_cli, running
from acceptance.scale import Scale
from acceptance.single_node_reader import read_rows
from lanyinglog import sync
from lanyinglog.cli.local.ports import reserve_cluster_ports

TABLE = "prices"
BATCH = 1_000
TRIM_S_MAX = 60.0
Rows = dict[str, bytes]


def run(scale: Scale) -> dict[str, Any]:
    """Writes rows, and compares each node's table with them after each fault."""
    count, rows = scale.pick(1_000_000, 5_000), Rows()
    with running() as cluster:
        _write(cluster, rows, range(count), b"first")
        written = _write(cluster, rows, range(0, count, 7), b"")
        _trim(cluster, through=written)
        _compare(cluster, rows, "a trim")

        _write(cluster, rows, range(0, count, 50), b"just before the kill")
        cluster.kill_all()
        cluster.start()
        _compare(cluster, rows, "a kill of all nodes")

        for node in cluster.rows()[: scale.pick(3, 1)]:
            cluster.kill(node)
            shutil.rmtree(cluster.directory / node["node"] / "data")
            cluster.start()
        _compare(cluster, rows, "the loss of a disk")

        backup, directory = cluster.directory / "backup", cluster.directory / "restored"
        run_cli("backup", str(backup), "--server", cluster.server_list)
        cluster.stop()
        with ExitStack() as stack:
            port = reserve_cluster_ports(stack, nodes=3)
            run_cli("restore", str(backup), "--live", "--dir", str(directory), "--port", str(port))
            restored = Cluster(directory, stack, nodes=3, port=port)
            try:
                restored.start()
                _compare(restored, rows, "a restore")
            finally:
                restored.kill_all()
    return {"rows": len(rows)}


def _write(cluster: Cluster, rows: Rows, numbers: range, value: bytes) -> int:
    """Puts ``value`` under the keys ``numbers``, or deletes them if it is empty. Returns the last seq."""
    with sync.connect(cluster.servers) as client:
        for at in range(0, len(numbers), BATCH):
            with client.batch() as batch:
                for key in _keys(numbers[at : at + BATCH]):
                    if value:
                        rows[key] = key.encode() + value
                        batch.put(TABLE, key, rows[key])
                    else:
                        del rows[key]
                        batch.delete(TABLE, key)
        return client.publish("other", b"written").seq


def _keys(numbers: range) -> Iterable[str]:
    return (f"key{number}" for number in numbers)


def _trim(cluster: Cluster, *, through: int) -> None:
    """Publishes until no node has the messages up to ``through``."""
    run_cli("log", "set", "--max-messages", "1000", "--yes", "--server", cluster.server_list)
    deadline = time.monotonic() + TRIM_S_MAX
    with sync.connect(cluster.servers) as client:
        while min(row.get("first_seq") or 0 for row in cluster.rows()) <= through:
            require(time.monotonic() < deadline, f"seq {through} is not trimmed within {TRIM_S_MAX:g} s")
            client.publish_batch([("other", b"filler")] * BATCH)
            time.sleep(POLL_S)


def _compare(cluster: Cluster, rows: Rows, fault: str) -> None:
    for node in cluster.wait_converged(timeout_s=TRIM_S_MAX):
        found = {row.key: row.value for row in read_rows(node["client"], TABLE, min_seq=node["last_seq"])}
        wrong = sorted(key for key in rows.keys() | found.keys() if rows.get(key) != found.get(key))
        require(not wrong, f"after {fault}, {len(wrong)} rows of {node['node']} are wrong, such as {wrong[:3]}")
