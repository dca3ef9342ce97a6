"""Asks the processes of a cluster who subscribes to some topics. Each returns only the clients that do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import anyio

from lanyinglog.client.connection import ConnectionLost, NodeConnection
from lanyinglog.client.discovery import Servers
from lanyinglog.client.rpc import ask_each, ask_node
from lanyinglog.errors import BadRequest, Unavailable
from lanyinglog.format.topics import covers
from lanyinglog.net.address import Address
from lanyinglog.wire.monitoring import FILTERS_ASKED_MAX

Readers = Counter[tuple[str, str]]
"""The number of clients by filter and user. The user is empty for clients that have none."""


async def readers_of(servers: Servers, filters: Sequence[str], log: str, *, timeout: float) -> Readers:
    """The clients whose subscriptions to ``log`` cover one of ``filters``, at the nodes of ``servers`` and their edges.

    Those of a process that does not answer are missing. Raises `Unavailable` if no node answers.
    """

    async def question(servers: Servers, conn: NodeConnection) -> tuple[Address, Readers]:
        try:
            return conn.address, await _ask(servers, conn, filters, log, at_edges=False)
        except BadRequest:  # a node of an earlier release
            rows = (await ask_node(servers, conn, "clients"))["rows"]
            found = ((one, row) for one in filters for row in rows if any(covers(own, one) for own in row["filters"]))
            return conn.address, Counter((one, row.get("user") or "") for one, row in found)

    nodes, _ = await ask_each(servers, question, timeout)
    found: Readers = sum((readers for _, (_, readers) in nodes), Counter())
    # Every edge reports to every node. The node that knows the most has not just restarted.
    edges = {address: status.get("health", {}).get("edges", 0) for status, (address, _) in nodes}
    for address in sorted(filter(edges.get, edges), key=edges.__getitem__, reverse=True):
        with anyio.move_on_after(timeout), suppress(ConnectionLost):
            if (conn := await servers.try_open(address)) is not None:
                try:
                    return found + await _ask(servers, conn, filters, log, at_edges=True)
                finally:
                    await conn.aclose()
    if any(edges.values()):
        raise Unavailable(f"no node could ask the edges: {servers.last_problem}")
    return found


async def _ask(servers: Servers, conn: NodeConnection, filters: Sequence[str], log: str, *, at_edges: bool) -> Readers:
    found: Readers = Counter()
    for first in range(0, len(filters), FILTERS_ASKED_MAX):
        some = list(filters[first : first + FILTERS_ASKED_MAX])
        ask_page = partial(ask_node, servers, conn, "present", filters=some, log=log, at_edges=at_edges)
        after, more = None, True
        while more:
            page = await ask_page(after=after)
            for key, count in page["rows"]:
                number, _, user = key.partition(" ")
                found[some[int(number)], user] = count
                after = key
            more = page["more"]
    return found
