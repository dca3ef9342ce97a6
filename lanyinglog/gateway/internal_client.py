"""The node's client of its own cluster, through which the gateway publishes.

The client library finds the leader, numbers batches and retries, as it does for any program. So an HTTP request works
on any node and survives a failover, and its messages are stored once (P4).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import trio

from lanyinglog.client.client import Client, connect
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.tls.context import NewestFiles, Tls

PAUSE_S = 0.2
"""The minimum interval between two listings of the cluster's clients."""
VISIBLE_S_MAX = 0.1
"""How long a publish response waits for its messages to become readable on this node."""


class InternalClient:
    """Holds the client, which runs in ``nursery``. It connects on first use, when the node knows its
    peers' addresses.
    """

    def __init__(self, nursery: trio.Nursery, reader: ReadableLog, tls: Tls | None) -> None:
        self._nursery = nursery
        self._reader = reader
        self._tls = None if tls is None else NewestFiles(tls)
        self._opening = trio.Lock()
        self._client: Client | None = None
        self._listing = trio.Lock()
        self._clients: Sequence[Mapping[str, Any]] = ()
        self._asked = self._answered = 0
        self._free_at = 0.0

    async def get(self) -> Client:
        if self._client is None:
            async with self._opening:
                self._client = self._client or await self._nursery.start(self._hold_client)
        return self._client

    async def cluster_clients(self) -> Sequence[Mapping[str, Any]]:
        """All clients currently connected to the cluster. A listing costs every node time, so callers that arrive
        during one share the next.
        """
        self._asked = call = self._asked + 1
        async with self._listing:
            if self._answered < call:
                await trio.sleep_until(self._free_at)
                asked = self._asked
                self._clients = (await (await self.get()).ask("clients"))["rows"]
                self._answered, self._free_at = asked, trio.current_time() + PAUSE_S
            return self._clients

    async def wait_visible(self, last_seq: int | None) -> None:
        """Waits until ``last_seq`` is readable on this node, or for `VISIBLE_S_MAX`."""
        with trio.move_on_after(VISIBLE_S_MAX):
            await self._reader.wait_beyond((last_seq or 0) - 1)

    async def _hold_client(self, *, task_status: trio.TaskStatus[Client]) -> None:
        status = self._reader.status()
        others = [peer.client for peer in status.replica.peers.values() if peer.client is not None]
        async with connect([status.client, *others], tls=self._tls) as client:
            task_status.started(client)
            await trio.sleep_forever()
