"""Separates a test from the tests that have used its cluster before (docs/testing.md)."""

from __future__ import annotations

from lanyinglog import sync
from lanyinglog.cli.local.temporary import START_S_MAX, TemporaryCluster
from lanyinglog.format.routes import MAIN


def empty(cluster: TemporaryCluster) -> None:
    """Removes the groups, delayed messages, rows and messages of ``cluster``, and starts its killed nodes."""
    cluster._start_killed()
    with sync.connect(cluster.servers, timeout=START_S_MAX) as client:
        for group in client.ask("groups")["rows"]:
            client.log(group.get("log", MAIN)).ask("group_remove", group=group["group"])
        for message in client.delayed():
            client.cancel_delayed(message)
        for table in client.ask("tables")["rows"]:
            client.table(table["table"]).drop()
            if table.get("max_age_s"):
                client.set_table(table["table"], max_age=None)
        cluster._wait_for_followers()  # any node may list the topics
        for topics in _filters_in_use(client):
            client.purge(topics)
        cluster._wait_for_followers()  # the next test may read at any node


def _filters_in_use(client: sync.Client) -> set[str]:
    """Returns the filters to purge so that the cluster has no messages. A purge is the slowest step, so only filters
    that match a message are returned. A table can't be purged.
    """
    filters = set()
    for row in client.ask("topics")["rows"]:
        first_token = row["topic"].partition(".")[0]
        if not row["messages"] or first_token == "$table":
            continue
        if first_token.startswith("$"):
            filters.add(f"{first_token}.>")
        else:
            filters.add(">")
    return filters
