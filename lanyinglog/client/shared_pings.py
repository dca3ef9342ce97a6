"""The liveness check of subscriptions. All of a client's subscriptions at one node share one stream of pings.

A client may have thousands of connections. If each ran `NodeConnection.watch`, 5,000 to 8,000 idle ones would fill a
node's core with pings. So one task for each node pings the connections in turn, and concludes two things:

1. The node is frozen or cut off, if nothing is heard for `Timing.silence_s`. One ping goes out halfway. While it is
   unanswered, each tick pings another connection, so that one dead connection does not condemn the others.
2. One connection is dead, if it leaves its ping unanswered for `Timing.silence_s`. Each idle connection has its turn at
   least once per `Timing.idle_s`. The turns are spread evenly, so that the node sees no burst.

Only a connection whose reader is waiting is pinged or judged, so unread subscriptions cost no pings. Time is counted
in ticks, as in `NodeConnection.watch`, so a pause of this process does not count. A slow link gets more of them.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

import anyio
from anyio.abc import TaskGroup

from lanyinglog.client.network.connection import SILENT_TICKS, NodeConnection
from lanyinglog.client.timing import Timing
from lanyinglog.net.address import Address


class SharedPings:
    """Watches connections, and abandons those that are dead. Their readers then get `ConnectionLost`."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._nodes: dict[Address, _NodePings] = {}

    def add(self, tasks: TaskGroup, conn: NodeConnection, is_waiting: Callable[[], bool]) -> None:
        """Watches ``conn`` until `remove`. It is also abandoned when ``tasks``, the client's task group, ends."""
        node = self._nodes.get(conn.address)
        if node is None:
            node = self._nodes[conn.address] = _NodePings(self._timing, conn)
            tasks.start_soon(self._run, conn.address, node)
        node.watched[conn] = is_waiting

    def remove(self, conn: NodeConnection) -> None:
        node = self._nodes.get(conn.address)
        if node is not None:
            node.watched.pop(conn, None)

    async def _run(self, address: Address, node: _NodePings) -> None:
        try:
            while node.watched:
                await anyio.sleep(self._timing.silence_s / SILENT_TICKS)
                await node.tick()
        finally:
            del self._nodes[address]
            await node.abandon(list(node.watched), "the client was closed")


class _NodePings:
    def __init__(self, timing: Timing, first: NodeConnection) -> None:
        self.watched: OrderedDict[NodeConnection, Callable[[], bool]] = OrderedDict()
        """Each connection, in the order of their turns, and whether its reader is waiting."""
        self._timing = timing
        self._address, self._link = first.address, first.link
        self._last_heard = first, first.heard_at  # while more arrives on this connection, the node needs no ping
        self._silent_ticks = -1  # -1 while no reader waits
        self._ticks = 0
        self._turns_due = 0.0
        self._pinged: dict[NodeConnection, tuple[int, float]] = {}  # the ping's tick, and `heard_at` at that time

    async def tick(self) -> None:
        """Judges the node and the pinged connections, and sends the pings that are due."""
        self._ticks += 1
        self._count_silence()
        ticks_max = SILENT_TICKS * self._link.patience
        if self._silent_ticks >= ticks_max:
            self._silent_ticks = -1
            await self.abandon([conn for conn in self.watched if self._is_waiting(conn)])
        await self.abandon([conn for conn, (tick, _) in self._pinged.items() if self._ticks - tick >= ticks_max])
        if self._silent_ticks >= SILENT_TICKS // 2:
            for _ in range(len(self.watched)):
                if await self._ping_next(quiet_s=0.0):
                    break
        self._turns_due += len(self.watched) * min(1.0, self._timing.silence_s / SILENT_TICKS / self._timing.idle_s)
        while self._turns_due >= 1:
            self._turns_due -= 1
            await self._ping_next(quiet_s=self._timing.silence_s)

    def _count_silence(self) -> None:
        """Forgets the pings that need no answer any more, and counts a tick unless the node was heard."""
        heard = [self._last_heard, *((conn, heard_at) for conn, (_, heard_at) in self._pinged.items())]
        answered = [conn for conn, heard_at in heard if conn.heard_at != heard_at]
        self._pinged = {
            conn: ping for conn, ping in self._pinged.items() if conn.heard_at == ping[1] and self._is_waiting(conn)
        }
        if answered:
            self._last_heard = answered[0], answered[0].heard_at
        if any(is_waiting() for is_waiting in self.watched.values()):
            if answered:
                self._silent_ticks = 0
            else:
                self._silent_ticks += 1
        else:
            self._silent_ticks = -1

    def _is_waiting(self, conn: NodeConnection) -> bool:
        return conn in self.watched and self.watched[conn]()

    async def _ping_next(self, *, quiet_s: float) -> bool:
        """Gives the next connection its turn. Returns whether it was pinged: not if it was heard within ``quiet_s``."""
        conn = next(iter(self.watched), None)
        if conn is None:
            return False
        self.watched.move_to_end(conn)
        heard_at = conn.heard_at
        if conn in self._pinged or not self._is_waiting(conn) or anyio.current_time() - heard_at < quiet_s:
            return False
        is_sent = await conn.ping(self._timing.silence_s / 2)
        if is_sent:
            self._pinged[conn] = self._ticks, heard_at
        return is_sent

    async def abandon(self, conns: list[NodeConnection], reason: str | None = None) -> None:
        """Closes ``conns``, also if the task is cancelled. Without a ``reason``, they were silent."""
        silence = f"{self._address} was silent for {self._timing.silence_s * self._link.patience:g} s"
        with anyio.CancelScope(shield=True):
            for conn in conns:
                self.watched.pop(conn, None)
                self._pinged.pop(conn, None)
                await conn.abandon(reason or silence, is_silent=reason is None)
