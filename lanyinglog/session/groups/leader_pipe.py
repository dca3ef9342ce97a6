"""Relays the consumer group requests of one client to the leader, where this process has no coordinator.

The client gets a connection of its own, which is first restricted to its rights (`wire.forwarding.ActFor`). So the
leader checks them against its groups as they are now, and sees the worker's pings, backpressure and end as if it were
connected directly. Frames keep their request ids and their order.

Nothing is retried. If the leader's connection ends, the client's does too, and the worker joins again.

Bounds (P8): `QUEUED_MAX` frames wait for the leader, and one read from the leader waits for the client.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial

import trio

from lanyinglog.access.rights import ANYONE, SIGNED, WRITING, Rights
from lanyinglog.errors import Busy, LanyingError, NoLeader
from lanyinglog.format.key_fields import TABLE_RIGHTS
from lanyinglog.remote.forward_queue import without_hint
from lanyinglog.remote.leader_link import SILENCE_S
from lanyinglog.remote.node_link import NodeLink
from lanyinglog.session.registry import ClientInfo
from lanyinglog.session.send_queue import SendQueue
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.forwarding import ActFor
from lanyinglog.wire.replies import Error

QUEUED_MAX = 4


def acting_for(client: ClientInfo, rights: Rights, features: Sequence[str]) -> ActFor:
    """Builds the `ActFor` that restricts a connection to the leader to this client's rights. Quotas, expiry, revocation
    and the rooms of a transaction are left out: this process enforces them.
    """
    filters = {name: list(getattr(rights, name)) for name in SIGNED + TABLE_RIGHTS}
    for name in WRITING:
        filters[name] += rights.in_any_room(name)
    flags = {"watch": rights.watch, "admin": rights.admin, "everywhere": rights.everywhere}
    names = {"user": rights.user, "address": client.address, "program": client.program}
    flags |= {"anonymous": rights.credential == ANYONE, "may_hold": rights.may_hold}
    return ActFor({**filters, **flags, **names, "owner": rights.owner, "features": list(features)})


class LeaderPipe:
    """Relays one client's consumer group frames to the leader, and the replies back. ``connect`` opens a peer's
    connection to the leader.
    """

    def __init__(self, connect: Callable[[], Awaitable[NodeLink]], client: ActFor, send_queue: SendQueue) -> None:
        self._connect = connect
        self._client = client
        self._send_queue = send_queue
        self._queued: deque[tuple[WireMessage, int]] = deque()
        self._arrived = trio.lowlevel.ParkingLot()
        self._sent = trio.lowlevel.ParkingLot()

    @property
    def has_capacity(self) -> bool:
        return len(self._queued) < QUEUED_MAX

    async def wait_capacity(self) -> None:
        while not self.has_capacity:
            await self._sent.park()

    def put(self, message: WireMessage, request: int) -> None:
        self._queued.append((message, request))
        self._arrived.unpark()

    async def run(self) -> None:
        """Relays until cancelled. Raises `NoLeader` when the connection to the leader fails."""
        try:
            async with aclosing(await self._connect()) as conn:
                await conn.ask(self._client, within_s=SILENCE_S)
                await race(partial(self._send, conn), partial(self._receive, conn))
        except LanyingError as error:
            why = error.message if isinstance(error, Busy) else "its connection failed"  # other texts name a node
            raise NoLeader(f"the leader can't serve this worker: {why}") from error

    async def _send(self, conn: NodeLink) -> None:
        while True:
            while not self._queued:
                await self._arrived.park()
            await conn.send_together(messages := list(self._queued))
            for _ in messages:
                self._queued.popleft()
            self._sent.unpark()

    async def _receive(self, conn: NodeLink) -> None:
        while True:
            received = await conn.receive()
            frames = [
                to_frame(without_hint(reply) if isinstance(reply, Error) else reply, request)
                for request, reply in received
                if request  # news for the whole connection come from this process
            ]
            if frames:
                async with self._send_queue.turn:
                    await self._send_queue.put_push(b"".join(frames))
