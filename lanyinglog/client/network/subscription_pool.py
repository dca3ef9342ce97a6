"""The connections that a client's subscriptions to one log share, up to the node's ``subscriptions_max`` on each.

A subscription takes a slot of a connection. Its `Multiplexer` reads all the time, and puts each frame into its
slot. So a subscriber that does not read holds up no other, and its credit limits what waits in its slot (P8).

Connections open as they are needed, and close `LINGER_S` after their last subscription. A subscription that fails at a
node retires the connections to that node: they get no new subscriptions, and those that they have are not disturbed.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress

import anyio
import anyio.lowlevel
from msgspec import structs

from lanyinglog.client.eventloop import Alarm, NativeEvent, events
from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.connection import RECEIVE_BYTES, NodeConnection
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.multiplexer import Multiplexer
from lanyinglog.client.network.watcher import WatchedServers
from lanyinglog.format.lineage import Lineage
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Received
from lanyinglog.wire.replies import ConnectionLimits, Pong, Push, Unsubscribed
from lanyinglog.wire.requests import Credit, Subscribe, Unsubscribe

LINGER_S = 1.0
"""How long a connection without subscriptions stays. A new one costs several times as much as a subscription."""
UNREAD_BYTES_MAX = 32 << 20
"""The most unread bytes in a slot. Only a node that ignores the subscription's credit can reach it."""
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
        self.request = shared.open_stream(self._on_frame)
        self.is_released = False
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
        self.is_released = True
        self.shared.release(self)
        self.wake()

    def _on_frame(self, frame: WireMessage | None) -> None:
        if frame is None:
            self.wake()
        elif not self.is_released:
            self._put(frame)
        elif isinstance(frame, Unsubscribed):
            self.shared.close_stream(self.request)

    def _put(self, frame: WireMessage) -> None:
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
        self.shared.check_open()
        self._woken = self._new_event()
        self.shared.waiting_slots += 1
        self.shared.watcher.expect_pushes()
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
    return structs.replace(first, through=second.through, purged=first.purged + second.purged)


class SharedConnection(Multiplexer):
    """Carries subscriptions on ``conn`` while `serve` runs. ``lineage`` is the newest that the client knows so far."""

    def __init__(self, servers: WatchedServers, conn: NodeConnection, lineage: Lineage) -> None:
        super().__init__(servers, conn, Need.ANY_NODE, awaits_pushes=lambda: self.waiting_slots > 0)
        self.is_retired = False
        self.ended_at = math.inf
        self.pongs = 0
        self.waiting_slots = 0
        self.round_trip_s = math.inf
        """The shortest time in which the node has answered a `Subscribe`."""
        self.busy_s = 0.0
        """For how long frames were arriving while another subscription could have been waiting behind them."""
        self._busy_s_at_last_frame = 0.0
        self._lineage = lineage
        self._slots: dict[int, SubscriptionSlot] = {}
        self._unused_since = math.inf
        self._may_close = Alarm()
        self._knew_of_routes = conn.routes_changed
        self._inside_frame_at: float | None = None  # when the last read was, if it ended inside a frame
        self._has_large_pushes = False

    def has_free_slot(self, lineage: Lineage) -> bool:
        """Whether another subscription may join this connection. A subscription learns routes and eras from the
        welcome, so it can't join once that is outdated.
        """
        if self.is_retired or not self.is_open or self.conn.routes_changed or lineage != self._lineage:
            return False
        # The node counts a released slot until it has confirmed its end, and its stream stays open that long.
        return len(self._streams) < self.conn.welcome.limits.subscriptions_max

    def take_slot(self) -> SubscriptionSlot:
        slot = SubscriptionSlot(self)
        self._slots[slot.request] = slot
        return slot

    def release(self, slot: SubscriptionSlot) -> None:
        del self._slots[slot.request]
        self.send(Unsubscribe(), slot.request)
        if not self._slots:
            if self.conn.link.wants_small_frames:  # the pushes that are under way would hold up the next subscription
                self.is_retired = True
            self._unused_since = anyio.current_time()
            self._may_close.ring()

    async def _wait_unused(self) -> None:
        while True:
            closes_at = self._unused_since + LINGER_S
            if self._slots:
                closes_at = math.inf
            elif self.is_retired or closes_at <= anyio.current_time():
                return
            await self._may_close.wait(closes_at)

    def send(self, message: WireMessage, request: int) -> None:
        if isinstance(message, Subscribe) and message.push_bytes is None:
            self._has_large_pushes = True
        super().send(message, request)

    async def serve(self, watch: Callable[[], Awaitable[None]]) -> None:
        """Serves the slots until it has had none for `LINGER_S`, or the connection or ``watch`` is lost."""
        with suppress(ConnectionLost):
            await self.run(self._wait_unused, watch, after_read=self._after_read)

    def _tell_end(self) -> None:
        self.is_retired = True
        self.ended_at = anyio.current_time()
        super()._tell_end()

    def _after_read(self, received: list[Received]) -> None:
        conn = self.conn
        if self._inside_frame_at is not None and len(self._slots) > 1:
            self.busy_s += min(conn.heard_at - self._inside_frame_at, READ_S_MAX)
        if self._inside_frame_at is not None and received:
            self._note_frame_end(received[0].request)
        self._inside_frame_at = conn.heard_at if conn.is_inside_frame else None
        if conn.routes_changed and not self._knew_of_routes:
            self._knew_of_routes = True
            for slot in self._slots.values():
                slot.wake()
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
        elif request in self._streams:
            self._streams[request](frame)
        else:
            raise ConnectionLost(f"{self.conn.address} sent an unexpected {frame.NAME} on a subscription")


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
        if failed.is_retired or not failed.is_open:
            return  # its failure is known already, and newer connections may be fine
        for shared in self._connections:
            if shared.conn.address == failed.conn.address:
                shared.is_retired = True
