"""One connection to the leader, which carries the requests of many clients in order (`forward_queue`).

The feed says who leads. The link leaves a node that no longer does, or that does not answer a ping.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import structlog
import trio

from lanyinglog.client.timing import Timing
from lanyinglog.errors import LanyingError, NoLeader, NotLeader
from lanyinglog.format.lineage import SEQ_MAX, Lineage, shared_with
from lanyinglog.log_throttle import LogLimiter
from lanyinglog.net.address import parse_address
from lanyinglog.remote.forward_queue import UNCONNECTED_S_MAX, ForwardQueue, OnOutcome
from lanyinglog.remote.node_link import NodeLink, Silence, keep_connected
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import Error, StatusReply
from lanyinglog.wire.requests import Ping, Status

SILENCE_S = 3.0
"""Longer than a client's: the feed reports a frozen leader sooner, and a false alarm costs all clients a retry."""
SILENT_TICKS = 6
TICK_S = SILENCE_S / SILENT_TICKS
CHECK_S = 0.25
"""How often the link looks for requests that have timed out."""
DRAIN_S = 0.1
"""How long a former leader may take for its last replies, so that fewer outcomes are unknown."""

log = structlog.get_logger()


async def connect_to_leader(reader: RemoteReader) -> NodeLink:
    """Connects to the node that leads the log of ``reader``. Raises a `LanyingError`."""
    address = reader.leader_client
    if address is None:
        raise NoLeader("no leader is known")
    conn = await reader.dial(parse_address("leader_client", address))
    try:
        # Clients know the eras of the feed, and would misread the seqs of a log that has been restored since.
        if shared_with(reader.lineage, conn.welcome.lineage) != SEQ_MAX:
            raise NoLeader(f"{address} is in another era than the feed")
        reply = await conn.ask(Status(reader.name), within_s=SILENCE_S)
        if not isinstance(reply, StatusReply) or reply.status.get("role") != "leader":
            raise NoLeader(f"{address} is not the leader")
    except BaseException:
        await conn.aclose()
        raise
    return conn


class LeaderLink:
    """Sends the requests of ``queue``. ``on_outcomes`` is called after some have got their outcomes.

    It connects at the first request, or at `connect`, and then stays connected. ``on_rewind`` is
    called before it sends anything to a log that was restored since its last connection, or since the feed began.
    """

    def __init__(
        self,
        reader: RemoteReader,
        queue: ForwardQueue,
        *,
        on_outcomes: Callable[[], None] = lambda: None,
        on_rewind: Callable[[], None] = lambda: None,
    ) -> None:
        self.queue = queue
        self._reader = reader
        self._on_outcomes, self._on_rewind = on_outcomes, on_rewind
        self._is_wanted = trio.Event()
        self._is_connected = False
        self._failing_since: float | None = None
        self._leader: str | None = None  # as the feed named it when the latest attempt began
        self._is_ping_due = False
        self._lineage: Lineage | None = None
        self._work = trio.lowlevel.ParkingLot()
        self._progress = trio.lowlevel.ParkingLot()
        self._backoff = Timing().backoff()
        self._log_limiter = LogLimiter()

    def connect(self) -> None:
        self._is_wanted.set()

    @property
    def is_down(self) -> bool:
        """Whether it has tried in vain to reach a leader for longer than an election takes."""
        down_s = UNCONNECTED_S_MAX * self._reader.credentials.patience
        return self._failing_since is not None and trio.current_time() - self._failing_since >= down_s

    def submit(self, message: WireMessage, size: int, on_outcome: OnOutcome) -> None:
        """Queues ``message`` for the leader, whose reply or error goes to ``on_outcome``. Raises `Busy` if the queue is
        full.
        """
        self.queue.add(message, size, trio.current_time(), on_outcome)
        self._is_wanted.set()
        self._work.unpark()

    async def wait_progress(self) -> None:
        """Waits until requests may have been sent, or have got their outcomes."""
        await self._progress.park()

    async def run(self) -> None:
        """Keeps a connection to the leader and sends the queued requests, until cancelled. All requests have their
        outcomes afterwards.
        """
        try:
            await self._is_wanted.wait()
            await race(partial(keep_connected, self._attempt, self._recover), self._expire)
        finally:
            self.queue.refuse_queued(trio.current_time(), "this process no longer forwards to the log")
            self._report()

    def _report(self) -> None:
        self._on_outcomes()
        self._progress.unpark_all()

    async def _expire(self) -> None:
        while True:
            await trio.sleep(CHECK_S)
            if waiting := len(self.queue):
                self.queue.expire(trio.current_time(), is_connected=self._is_connected)
                if len(self.queue) < waiting:
                    self._report()

    async def _attempt(self) -> None:
        self._leader = self._reader.leader_client
        if self._failing_since is None:
            self._failing_since = trio.current_time()
        await race(self._use_connection, self._wait_replaced)
        await self._pause()

    async def _recover(self, error: LanyingError) -> None:
        if self.is_down and (count := self._log_limiter.due(trio.current_time())):
            log.warning("forwarding_down", log=self._reader.name, to=self._leader, why=str(error), count=count)
        await self._pause()

    async def _pause(self) -> None:
        with trio.move_on_after(self._backoff.next_s()):
            await self._wait_replaced()

    async def _wait_replaced(self) -> None:
        while self._reader.leader_client in (self._leader, None):
            await self._reader.wait_changed()
        if self._is_connected:
            await self._drain()

    async def _drain(self) -> None:
        self._is_connected = False
        with trio.move_on_after(DRAIN_S):
            while self.queue.awaits_reply:
                await self._progress.park()

    async def _use_connection(self) -> None:
        conn = await connect_to_leader(self._reader)
        try:
            if shared_with(self._lineage or self._reader.first_lineage, self._reader.lineage) != SEQ_MAX:
                self.queue.refuse_queued(trio.current_time(), "the log was restored or recreated")
                self._on_rewind()
            self._lineage, self._is_connected, self._failing_since = self._reader.lineage, True, None
            self._backoff.reset()
            await race(partial(self._send, conn), partial(self._receive, conn), partial(self._watch, conn))
        finally:
            self._is_connected = False
            self.queue.connection_lost()
            self._report()
            await conn.aclose()

    async def _send(self, conn: NodeLink) -> None:
        while self._is_connected:
            taken = self.queue.take(conn.new_request)
            if self._is_ping_due:
                taken.append((Ping(), conn.new_request()))
                self._is_ping_due = False
            if taken:
                await conn.send_together(taken)
                self._progress.unpark_all()
            else:
                await self._work.park()
        await self._drain()

    async def _watch(self, conn: NodeLink) -> None:
        silence = Silence(conn, SILENT_TICKS)
        while True:
            await trio.sleep(TICK_S)
            if silence.count_tick(TICK_S) == SILENT_TICKS // 2:
                self._is_ping_due = True
                self._work.unpark()

    async def _receive(self, conn: NodeLink) -> None:
        while True:
            for request, reply in await conn.receive():
                self.queue.replied(request, reply)
                if isinstance(reply, Error) and reply.code == NotLeader.code:
                    self._is_connected = False
            self._report()
            if len(self.queue) or not self._is_connected:
                self._work.unpark()
