"""The connections that a client's subscriptions to one log share, up to the node's ``subscriptions_max`` on each.

A subscription takes a slot of a connection. The connection's task reads all the time, and puts each frame into its
slot. So a subscriber that does not read holds up no other, and its credit limits what waits in its slot (P8).

Connections open as they are needed, and close with their last subscription. A subscription that fails at a node retires
the connections to that node: they get no new subscriptions, and those that they have are not disturbed.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import replace

import anyio
import anyio.lowlevel

from lanyinglog.client.eventloop import NativeEvent, events
from lanyinglog.client.network.connection import RECEIVE_BYTES, ConnectionLost, NodeConnection
from lanyinglog.format.lineage import Lineage
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import ConnectionLimits, Pong, Push, Unsubscribed
from lanyinglog.wire.requests import Credit, Subscribe, Unsubscribe

UNREAD_BYTES_MAX = 32 << 20
"""The limit of a slot. Only a node that ignores the subscription's credit can reach it."""
FRAME_OVERHEAD_BYTES = 64
"""What a frame counts towards that limit beside its body."""
READ_S_MAX = 0.025
"""The most that one read counts towards a frame's time on the link. A longer wait may be a pause of this process."""
BLOCKING_S = 0.05
BLOCKING_ROUND_TRIPS = 2
"""A frame that takes longer than both together blocks its connection. No credit prevents that: a run comes whole."""


class SubscriptionSlot:
    """One subscription's part of a `SharedConnection`. Its owner must `release` it."""

    def __init__(self, shared: SharedConnection) -> None:
        self.shared = shared
        self.conn = shared.conn
        self.request = shared.conn.new_request()
        self.has_blocked_others = False
        self._unread: deque[WireMessage] = deque()
        self._unread_bytes = 0
        self._new_event = events()
        self._woken: NativeEvent | None = None

    def send(self, message: Subscribe | Credit) -> None:
        self.shared.send(message, self.request)

    async def first_reply(self) -> WireMessage:
        """Waits for the reply to the `Subscribe` that was just sent. Raises `ConnectionLost`."""
        asked_at = anyio.current_time()
        while not self._unread:
            await self._wait()
        self.shared.round_trip_s = min(self.shared.round_trip_s, anyio.current_time() - asked_at)
        return self._pop()

    async def receive(self) -> list[WireMessage]:
        """Waits for frames, or for a change of the connection, after which it may return none. Cancel-safe.

        It returns about as much as one read of a socket, so that credit goes back before all of it is used up. Raises
        `ConnectionLost` after the last frame.
        """
        if self._unread:
            await anyio.lowlevel.checkpoint()
        else:
            await self._wait()
        frames = []
        bytes_to_leave = self._unread_bytes - RECEIVE_BYTES
        while self._unread and self._unread_bytes > bytes_to_leave:
            frames.append(self._pop())
        return frames

    def release(self) -> None:
        self._unread.clear()
        self.shared.release(self)
        self.wake()

    def put(self, frame: WireMessage) -> None:
        if self._unread:
            merged = _merge_progress(self._unread[-1], frame)
            if merged is not None:
                self._unread[-1] = merged
                return
        if self._unread_bytes > UNREAD_BYTES_MAX:
            raise ConnectionLost(f"{self.conn.address} sent more than a subscription's credit allows")
        self._unread.append(frame)
        self._unread_bytes += _size_of(frame)
        self.wake()

    def wake(self) -> None:
        if self._woken is not None:
            self._woken.set()

    async def _wait(self) -> None:
        if self.shared.why_ended is not None:
            raise ConnectionLost(self.shared.why_ended)
        self._woken = self._new_event()
        self.shared.waiting_slots += 1
        try:
            await self._woken.wait()
        finally:
            self.shared.waiting_slots -= 1

    def _pop(self) -> WireMessage:
        frame = self._unread.popleft()
        self._unread_bytes -= _size_of(frame)
        return frame


def _size_of(frame: WireMessage) -> int:
    if isinstance(frame, Push):
        return FRAME_OVERHEAD_BYTES + frame.body_bytes
    return FRAME_OVERHEAD_BYTES


def _merge_progress(first: WireMessage, second: WireMessage) -> Push | None:
    """Joins two successive pushes without messages. Those cost no credit, so they would pile up without a reader."""
    if not isinstance(first, Push) or not isinstance(second, Push):
        return None
    if first.items or second.items or second.prev != first.through:
        return None
    return replace(first, through=second.through, purged=first.purged + second.purged)


class SharedConnection:
    """Carries subscriptions on ``conn`` while `run` runs. ``lineage`` is the newest that the client knows so far."""

    def __init__(self, conn: NodeConnection, lineage: Lineage) -> None:
        self.conn = conn
        self.is_retired = False
        self.why_ended: str | None = None
        self.pongs = 0
        self.waiting_slots = 0
        self.round_trip_s = math.inf
        """The shortest time in which the node has answered a `Subscribe`."""
        self.busy_s = 0.0
        """For how long frames were arriving while another subscription could have been waiting behind them."""
        self._busy_s_at_last_frame = 0.0
        self._lineage = lineage
        self._slots: dict[int, SubscriptionSlot] = {}
        self._ending: set[int] = set()  # released slots, which the node counts until it has confirmed their end
        self._unsent: list[tuple[WireMessage, int]] = []  # a few for each slot, since credit only follows pushes
        self._has_unsent = anyio.Event()
        self._has_large_pushes = False

    def has_free_slot(self, lineage: Lineage) -> bool:
        """A subscription learns routes and eras from the welcome, so it can't join once that is outdated."""
        if self.is_retired or self.conn.routes_changed or lineage != self._lineage:
            return False
        return len(self._slots) + len(self._ending) < self.conn.welcome.limits.subscriptions_max

    def take_slot(self) -> SubscriptionSlot:
        slot = SubscriptionSlot(self)
        self._slots[slot.request] = slot
        return slot

    def release(self, slot: SubscriptionSlot) -> None:
        del self._slots[slot.request]
        self._ending.add(slot.request)
        self.send(Unsubscribe(), slot.request)

    def send(self, message: WireMessage, request: int) -> None:
        """Queues a frame. The connection's task writes it, so that no subscriber's cancellation cuts it in two."""
        if isinstance(message, Subscribe) and message.push_bytes is None:
            self._has_large_pushes = True
        self._unsent.append((message, request))
        self._has_unsent.set()

    async def run(self, watch: Callable[[], Awaitable[None]]) -> None:
        """Serves the slots until none is left, or until the connection or ``watch`` raises `ConnectionLost`."""
        reason = f"the connection to {self.conn.address} was closed"
        try:
            await race(self._write, self._read, watch)
        except ConnectionLost as error:
            reason = str(error)
        finally:
            self.is_retired = True
            self.why_ended = reason
            self._wake_all()
            await self.conn.aclose()

    async def _write(self) -> None:
        while True:
            await self._has_unsent.wait()
            self._has_unsent = anyio.Event()
            if not self._slots:
                self.is_retired = True
                return
            unsent, self._unsent = self._unsent, []
            await self.conn.send_together(unsent)

    async def _read(self) -> None:
        conn = self.conn
        while True:
            knew_of_routes = conn.routes_changed
            was_inside_frame = conn.is_inside_frame
            heard_before = conn.heard_at
            received = await conn.receive()
            if was_inside_frame and len(self._slots) > 1:
                self.busy_s += min(conn.heard_at - heard_before, READ_S_MAX)
            if was_inside_frame and received:
                self._note_frame_end(received[0].request)
            for request, frame in received:
                self._dispatch(request, frame)
            if conn.routes_changed and not knew_of_routes:
                self._wake_all()
            if conn.is_trickling and self._has_large_pushes:  # the push that is arriving could take minutes
                raise ConnectionLost(f"the link to {conn.address} is too slow for large pushes")

    def _note_frame_end(self, request: int) -> None:
        frame_s = self.busy_s - self._busy_s_at_last_frame
        self._busy_s_at_last_frame = self.busy_s
        if request in self._slots and frame_s > BLOCKING_S + BLOCKING_ROUND_TRIPS * self.round_trip_s:
            self._slots[request].has_blocked_others = True

    def _dispatch(self, request: int, frame: WireMessage) -> None:
        if isinstance(frame, Pong):
            self.pongs += 1
        elif request in self._slots:
            self._slots[request].put(frame)
        elif request not in self._ending:
            raise ConnectionLost(f"{self.conn.address} sent an unexpected {frame.NAME} on a subscription")
        elif isinstance(frame, Unsubscribed):
            self._ending.remove(request)

    def _wake_all(self) -> None:
        for slot in self._slots.values():
            slot.wake()


class _Opening:
    """A connection that one subscription is opening, and how many more may wait for it."""

    def __init__(self, free_slots: int) -> None:
        self.free_slots = free_slots
        self.done = anyio.Event()


class SubscriptionPool:
    """Finds a slot for each subscription. ``lineage`` returns the newest eras that the client knows."""

    def __init__(self, lineage: Callable[[], Lineage]) -> None:
        self._lineage = lineage
        self._connections: list[SharedConnection] = []
        self._opening: _Opening | None = None  # the newest
        self._subscriptions_max = ConnectionLimits().subscriptions_max  # as of the last welcome

    async def take(self, connect: Callable[[], Awaitable[SharedConnection]]) -> SubscriptionSlot:
        """Returns a free slot, or one of a new connection from ``connect``. It has no timeout.

        A burst opens all the connections that it needs at once. One after another, they would take minutes to a
        distant node.
        """
        while True:
            lineage = self._lineage()
            for shared in reversed(self._connections):
                if shared.has_free_slot(lineage):
                    return shared.take_slot()
            if self._opening is None or self._opening.free_slots <= 0:
                return await self._open(connect)
            self._opening.free_slots -= 1
            await self._opening.done.wait()

    async def _open(self, connect: Callable[[], Awaitable[SharedConnection]]) -> SubscriptionSlot:
        opening = self._opening = _Opening(self._subscriptions_max - 1)
        try:
            opened = await connect()
        finally:
            opening.free_slots = 0
            opening.done.set()
        self._subscriptions_max = opened.conn.welcome.limits.subscriptions_max
        self._connections = [shared for shared in self._connections if not shared.is_retired]
        self._connections.append(opened)
        return opened.take_slot()

    def retire(self, failed: SharedConnection) -> None:
        """Gives no more slots of the connections that lead to the same node as ``failed``."""
        if failed.is_retired:
            return  # its failure is known already, and newer connections may be fine
        for shared in self._connections:
            if shared.conn.address == failed.conn.address:
                shared.is_retired = True
