"""Asks the processes of a cluster who subscribes to some topics. Each returns only the clients that do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import anyio

from lanyinglog.client.network.connection import Channel
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.pool import Traffic
from lanyinglog.client.requests.calls import ask_each, ask_node
from lanyinglog.errors import Unavailable
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import Address, parse_address
from lanyinglog.tasks.racing import gather
from lanyinglog.wire.monitoring import FILTERS_ASKED_MAX

Filters = Mapping[str, Sequence[str]]
"""The filters of a question, by the log whose readers count."""
Readers = Counter[tuple[str, str]]
"""The number of subscribers by filter and user. The user is empty for clients that have none."""


async def readers_of(servers: Servers, filters: Filters, *, timeout: float) -> Readers:
    """The clients whose subscriptions cover one of ``filters``, at the nodes of ``servers`` and their edges.

    Those of a process that does not answer are missing. Raises `Unavailable` if no node answers.
    """
    nodes, _ = await ask_each(servers, partial(_at_node, filters), timeout)
    healths = {address: status.get("health") or {} for status, (address, _) in nodes}
    # Every edge reports to every node. The node that knows the most has not just restarted.
    edges = {address: health["edges"] for address, health in healths.items() if health.get("edges")}
    processes = [
        process for health in healths.values() for process in health.get("logs", ()) if process["state"] == "running"
    ]
    others = await gather(
        partial(_at_edges, servers, sorted(edges, key=edges.__getitem__, reverse=True), filters, timeout),
        *(partial(_at_log, servers, log, processes, filters[log], timeout) for log in filters.keys() - {MAIN}),
    )
    return sum([*(readers for _, (_, readers) in nodes), *others], Counter())


async def _at_node(filters: Filters, servers: Servers, conn: Channel) -> tuple[Address, Readers]:
    return conn.address, await _ask(servers, conn, filters, at_edges=False)


async def _at_log(
    main: Servers, log: str, processes: Sequence[Mapping[str, Any]], filters: Sequence[str], timeout: float
) -> Readers:
    """The clients that are connected to the processes of ``log`` itself."""
    addresses = [parse_address("client", process["client"]) for process in processes if process["log"] == log]
    servers = Servers(addresses, log=log, timing=main.timing, tls=main.tls)
    with suppress(Unavailable):
        answers, _ = await ask_each(servers, partial(_at_node, {log: filters}), timeout)
        return sum((readers for _, (_, readers) in answers), Counter())
    return Counter()


async def _at_edges(servers: Servers, nodes: Sequence[Address], filters: Filters, timeout: float) -> Readers:
    """Has the first of ``nodes`` that answers ask all edges."""
    for address in nodes:
        with anyio.move_on_after(timeout), suppress(ConnectionLost):
            ask = partial(_ask, servers, filters=filters, at_edges=True)
            return await servers.calls_to(address).call(Traffic.REQUESTS, ask)
    if nodes:
        raise Unavailable(f"no node could ask the edges: {servers.nodes.explain()}")
    return Counter()


async def _ask(servers: Servers, conn: Channel, filters: Filters, *, at_edges: bool) -> Readers:
    found: Readers = Counter()
    for log, first in ((name, at) for name in filters for at in range(0, len(filters[name]), FILTERS_ASKED_MAX)):
        some = list(filters[log][first : first + FILTERS_ASKED_MAX])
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
