"""The files of a cluster directory that tell Prometheus which nodes, edges and pushers to scrape.

Prometheus reads them again when they change. So a command that adds a machine never rewrites the configuration, which
the user may have edited.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path

from lanyinglog.net.address import METRICS_PORT_OFFSET, PUSHER_METRICS_PORT_OFFSET, Address
from lanyinglog.process.written_files import write_text

DIRECTORY = "prometheus"
JOBS = ("nodes", "edges", "pushers")


def metrics_address(client: Address, *, of_pusher: bool = False) -> Address:
    """Where the node or edge at ``client`` is scraped, or the pusher beside it."""
    if of_pusher:
        return client.shifted(PUSHER_METRICS_PORT_OFFSET)
    return client.shifted(METRICS_PORT_OFFSET)


def write_targets(cluster_directory: Path, cluster: str, job: str, clients: Iterable[Address]) -> None:
    """Sets the targets of ``job`` by their client addresses. Does nothing unless ``init`` has set up Prometheus."""
    assert job in JOBS
    file = cluster_directory / DIRECTORY / f"{job}.json"
    if file.parent.is_dir():
        targets = [str(metrics_address(client, of_pusher=job == "pushers")) for client in clients]
        partial = file.with_suffix(".new")  # Prometheus may read the file at any time
        write_text(partial, json.dumps([{"targets": targets, "labels": {"cluster": cluster}}], indent=2) + "\n")
        partial.replace(file)
