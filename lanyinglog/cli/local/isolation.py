"""Separates a test from real clusters, and from the tests that have used its cluster before (docs/testing.md)."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from lanyinglog import sync
from lanyinglog.cli.environment import DIR_VARIABLE, SERVER_VARIABLE
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.local.temporary import START_S_MAX, TemporaryCluster
from lanyinglog.client.arguments import parse_servers
from lanyinglog.client.redirection import canonical, is_temporary
from lanyinglog.errors import LanyingError
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import CLIENT_LISTEN, Address


def real_addresses(*, takes_all: bool) -> Callable[[Address], bool]:
    """Returns a function that says whether a test must keep away from an address. Call it before the variables name the
    test's cluster.
    """
    named = [CLIENT_LISTEN]
    with suppress(LanyingError, KeyError):  # no client connects by a variable that is invalid or unset
        named += parse_servers(os.environ[SERVER_VARIABLE])
    with suppress(LanyingError, KeyError):
        named += parse_servers(open_cluster(Path(os.environ[DIR_VARIABLE])).servers)
    real = set(map(canonical, named))

    def is_real(address: Address) -> bool:
        if is_temporary(address):
            return False
        return takes_all or canonical(address) in real

    return is_real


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
