"""``clients`` as a user types it."""

from __future__ import annotations

from support.cli_process import Cluster, run

import lanyinglog


def test_the_subscriber_that_is_furthest_behind_comes_first(cluster: Cluster) -> None:
    assert run("clients", "--server", cluster.server, "--format", "table").out == b"no publishers or subscribers\n"
    with (
        lanyinglog.sync.connect(cluster.server) as client,
        client.subscribe("orders.>"),
        lanyinglog.sync.connect(cluster.server) as other,
        other.subscribe("logs") as slow,
        client.subscribe(["payments", "refunds"]),
    ):
        client.publish_many("logs", [bytes(100_000)] * 60)
        next(slow)
        rows = run("clients", "--server", cluster.server).rows
        assert [(row["topic"], row["published"]) for row in rows if row["topic"]] == [("logs", 60)]
        assert rows[0]["filters"] == ["logs"] and rows[0]["behind"] > 0
        assert ["orders.>", "payments", "refunds"] in [row["filters"] for row in rows], "they share a connection"
        table = run("clients", "--server", cluster.server, "--format", "table").out.decode().splitlines()
        assert table[0].startswith("node ") and " logs " in table[2] and len(table) == 2 + 3
