"""A subscription to one log: drives a `Cursor` over successive connections, in the subscriber's own task.

Flow control is by credit: a node sends no more than the subscriber has granted (`credit_window`). So subscriptions can
share a connection (`subscription_pool`), and a slow subscriber delays no other. A replay whose single pushes block
that connection continues on one for replays, until it has caught up.

The subscription fails over when its connection ends (`node_choice`), or when the node can't serve, for example without
a leader. It prefers another node, and resumes exactly where it stopped.

Waiting is cancel-safe: received messages stay buffered for the next call. Reconnecting may outlast a caller's wait, so
it runs in one of the client's tasks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from lanyinglog.client.closing import require_running
from lanyinglog.client.consumer.credit_window import WINDOW_BYTES_MIN, WINDOW_MESSAGES, CreditWindow
from lanyinglog.client.consumer.cursor import Cursor, removed
from lanyinglog.client.consumer.node_choice import open_shared
from lanyinglog.client.network.client_state import Need, keeping_timeouts
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost, refusal_by
from lanyinglog.client.network.link_quality import FRAME_BYTES
from lanyinglog.client.network.node_table import FailedServers
from lanyinglog.client.network.subscription_pool import SubscriptionPool, SubscriptionSlot
from lanyinglog.client.write_marks import WriteMark
from lanyinglog.errors import (
    BadBatch,
    BadRequest,
    ContinuityError,
    LanyingError,
    Rewound,
    Trimmed,
    Unavailable,
    UnknownLog,
    WrongLog,
)
from lanyinglog.format.batch import Message
from lanyinglog.net.address import Address
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import Error, Push, Subscribed
from lanyinglog.wire.requests import Origin, Subscribe

CLOSED = "the subscription is closed: to resume, start another at its place"


class _Attempt:
    """One connection attempt. ``error`` is set if it failed."""

    def __init__(self) -> None:
        self.scope = anyio.CancelScope()
        self.done = anyio.Event()
        self.error: Exception | None = None


class LogSubscription:
    """The messages of one log, in lists. `Subscription` has one for each log that its filters span.

    ``check_routes`` is called before each subscribe request. It may raise a `LanyingError`, which the reader gets.
    With it, the subscription also reconnects when the routes change, and so learns them.
    """

    def __init__(
        self,
        servers: Servers,
        tasks: TaskGroup,
        cursor: Cursor,
        *,
        timeout: float,
        newest: Callable[[float], Awaitable[int]] | None = None,
        until_last: bool = False,
        check_routes: Callable[[], None] | None = None,
    ) -> None:
        self._check_routes = check_routes
        self._servers = servers
        self._tasks = tasks
        self._timing = servers.timing
        self._cursor = cursor
        self._timeout = timeout
        self._newest = newest  # returns the newest seq of the cluster, within a number of seconds
        self._until_last = until_last
        self._backoff = servers.timing.refused_backoff()
        self._pool = servers.subscriptions
        self._slot: SubscriptionSlot | None = None
        self._attempt: _Attempt | None = None  # in progress, or failed and not yet reported
        self._pongs_before = 0  # of the connection, when the node opened the subscription
        self._push_bytes: int | None = None  # what it has asked of the node, if the link is slow
        self._failed_servers = FailedServers()
        self._failing_since: float | None = None  # since when no node has served
        self._window: CreditWindow  # exists once there is a slot
        self._damaged_at: int | None = None  # the seq after which a run could not be read
        self._closed = False

    # ------------------------------------------------------------------------------------------------- lifecycle
    async def begin(self, mark: WriteMark | None = None) -> None:
        """Connects, and resolves ``new`` and ``last`` by asking the leader. On a lagging node, ``last`` could exclude
        messages that the caller has just published. ``new`` includes the client's writes since ``mark``.
        """
        cursor = self._cursor
        newest = 0
        needs_newest = self._until_last or cursor.start.origin is Origin.NEW
        if needs_newest and self._newest is not None:
            with keeping_timeouts():
                newest = await self._newest(self._timeout)
            if cursor.start.origin is Origin.NEW:
                cursor.start_after(await self._last_seq_before(mark, newest))
        while cursor.through is None:
            await self._advance()
        if self._until_last:
            cursor.until, cursor.ends_with_log = max(newest, cursor.last_seq), True

    async def _last_seq_before(self, mark: WriteMark | None, newest: int) -> int:
        if mark is None:
            return newest
        with anyio.move_on_after(self._timeout):
            return await mark.last_seq_before(self._servers.log, newest)
        raise Unavailable(
            f"the client's own publishes got no answer within {self._timeout:g} s: {self._servers.nodes.explain()}"
        )

    async def aclose(self) -> None:
        self._closed, self._check_routes = True, None  # that callback forms a cycle with the subscription
        if self._attempt is not None:
            self._attempt.scope.cancel()
        self._disconnect()

    @property
    def server(self) -> Address | None:
        """The server that it is connected to, or None."""
        if self._slot is None:
            return None
        return self._slot.conn.address

    # ------------------------------------------------------------------------------------------------- messages
    async def next_batch(self) -> list[Message]:
        """Returns the next list of messages, or an empty list after ``until``. See `Subscription.next_batch`. One task
        at a time may call it.
        """
        try:
            while not self._closed:
                try:
                    batch = self._cursor.take()
                except BadBatch as error:
                    self._retry_bad_run(error)
                    continue
                self._servers.seen.learn(self._cursor.lineage, self._cursor.through or 0)
                if batch:
                    self._servers.seen.note(self._cursor.lineage, batch[-1].seq)
                    return batch
                if self._cursor.is_done:
                    self._disconnect()
                    return []
                await self._advance()
        except LanyingError:
            self._failing_since = None  # the caller may retry at any time, with a fresh timeout
            raise
        raise BadRequest(CLOSED)

    def _retry_bad_run(self, error: BadBatch) -> None:
        """Retries an undecodable run on another node. If it fails there too, the producer encoded it wrongly."""
        previous, self._damaged_at = self._damaged_at, self._cursor.through
        self._fail_over(ConnectionLost(error.message))
        if previous == self._damaged_at:
            self._damaged_at = None
            raise error

    # ------------------------------------------------------------------------------------------------- connection
    async def _advance(self) -> None:
        slot = self._slot
        try:
            if slot is None:
                await self._wait_connected()
            elif self._must_subscribe_again(slot.conn) or self._pool_for(slot) is not self._pool:
                self._pool = self._pool_for(slot)
                self._failing_since = None
                self._disconnect()
            else:
                self._return_credit(slot)
                for frame in await slot.receive():
                    self._on_frame(slot.conn, frame)
        except ConnectionLost as error:
            self._fail_over(error)
        except LanyingError:
            self._disconnect()
            raise

    def _pool_for(self, slot: SubscriptionSlot) -> SubscriptionPool:
        has_caught_up = (self._cursor.through or 0) >= self._cursor.last_seq
        if has_caught_up:
            return self._servers.subscriptions
        if slot.has_blocked_others and self._push_bytes is None:  # on a slow link, connecting costs more than a push
            return self._servers.replays
        return self._pool

    def _must_subscribe_again(self, conn: NodeConnection) -> bool:
        """Whether the subscription must be opened again, to learn new routes or to ask for small pushes. A large push
        that is trickling in could take minutes.
        """
        is_rerouted = conn.routes_changed and self._check_routes is not None
        return is_rerouted or (self._push_bytes is None and conn.is_trickling)

    async def _wait_connected(self) -> None:
        """Returns when there is a connection, or raises the reason why there is none."""
        if self._attempt is None:
            await require_running(self._tasks)
            self._attempt = _Attempt()
            self._tasks.start_soon(self._try_to_connect, self._attempt)
        attempt = self._attempt
        await attempt.done.wait()
        if attempt.error is not None:
            self._attempt = None
            raise attempt.error

    async def _try_to_connect(self, attempt: _Attempt) -> None:
        try:
            with attempt.scope:
                await self._reconnect()
        except LanyingError as error:
            attempt.error = error
        except anyio.get_cancelled_exc_class():
            attempt.error = Unavailable("the client is closed")
            raise
        finally:
            if attempt.error is None:
                self._attempt = None
            attempt.done.set()
            if self._closed:
                self._disconnect()

    async def _reconnect(self) -> None:
        servers, failed = self._servers, self._failed_servers
        is_retry = self._failing_since is not None  # the last connection opened, but did not serve
        if self._failing_since is None:
            self._failing_since = anyio.current_time()
        with anyio.CancelScope(deadline=self._failing_since + self._timeout):
            if is_retry:
                await anyio.sleep(self._backoff.next_s())
            connect = partial(open_shared, servers, self._tasks, failed, self._backoff)
            while True:
                slot = await self._pool.take(connect)
                try:
                    return await self._subscribe(slot)
                except ConnectionLost as error:
                    self._note_failure(slot, error)
                finally:
                    if self._slot is not slot:
                        slot.release()
                await anyio.sleep(self._backoff.next_s())
        raise Unavailable(f"no node could serve it within {self._timeout:g} s: {servers.nodes.explain()}")

    async def _subscribe(self, slot: SubscriptionSlot) -> None:
        """Opens the subscription. Finding its start may take the node long, and asking again would double that work."""
        conn = slot.conn
        if self._check_routes is not None:
            self._check_routes()
        if not self._cursor.joins(conn.welcome.lineage):
            raise ConnectionLost(f"{conn.address} does not know its log's eras yet")
        cursor = self._cursor
        self._push_bytes = FRAME_BYTES if conn.link.wants_small_frames else None
        message = Subscribe(
            cursor.filters,
            cursor.start,
            WINDOW_MESSAGES,
            WINDOW_BYTES_MIN,
            self._servers.log,
            cursor.key_prefix,
            self._push_bytes,
            accepted=cursor.accepted or None,
        )
        slot.send(message)
        slot.shared.watcher.give_up_within(self._timeout)
        reply = await conn.within(
            f"{conn.address} did not open the subscription", self._timing.stall_s, slot.first_reply
        )
        if isinstance(reply, Error):
            error = reply.exception()
            if isinstance(error, Rewound) and (error.hint or "").isdecimal():
                raise cursor.rewind(error, int(error.hint or 0))
            raise self._error_from(conn, error)
        if not isinstance(reply, Subscribed):
            raise ConnectionLost(f"{conn.address} answered a subscribe with {reply.NAME}")
        self._cursor.subscribed(reply)
        self._servers.note_served(Need.ANY_NODE)
        self._slot = slot
        self._pongs_before = slot.shared.pongs
        self._window = CreditWindow(now=anyio.current_time(), busy_s=slot.shared.busy_s)

    def _return_credit(self, slot: SubscriptionSlot) -> None:
        """Grants the node credit for the consumed messages, if that is due. Called when the buffer is empty."""
        if not self._window.is_due(slot.conn.heard_at):  # reading the clock for each push would cost more
            return
        shared = slot.shared
        slot.send(self._window.grant(now=anyio.current_time(), busy_s=shared.busy_s, round_trip_s=shared.round_trip_s))

    def _on_frame(self, conn: NodeConnection, message: WireMessage) -> None:
        if isinstance(message, Push):
            self._window.spend(messages=message.messages, size=message.body_bytes)
            self._cursor.pushed(message)
        elif isinstance(message, Error):
            error = self._error_from(conn, message.exception())
            if isinstance(error, Trimmed) and self._cursor.restart_at_oldest():
                raise ConnectionLost(error.message)
            if isinstance(error, Trimmed) and (error.hint or "").isdecimal() and self._cursor.through is not None:
                # The node names the first message that it has not sent, but those in the buffer are dropped too.
                raise removed(self._cursor.through + 1, int(error.hint or 0))
            raise error
        else:
            raise ConnectionLost(f"{conn.address} sent an unexpected {message.NAME} on a subscription")
        self._note_served()

    def _note_served(self) -> None:
        self._failing_since = None
        self._failed_servers.clear()
        self._backoff.reset()

    def _fail_over(self, reason: ConnectionLost) -> None:
        slot = self._slot
        if slot is None:
            return
        has_outlived_silence = anyio.current_time() - self._window.granted_at > 2 * self._timing.silence_s
        if has_outlived_silence or slot.shared.pongs > self._pongs_before:
            self._note_served()  # the node had only nothing to push
        was_waiting = anyio.current_time() - slot.shared.ended_at < self._timing.silence_s
        if was_waiting and self._failing_since is None:
            self._failing_since = slot.conn.silent_at  # the timeout has run while the silent connection was kept
        self._note_failure(slot, reason)
        self._disconnect()

    def _note_failure(self, slot: SubscriptionSlot, reason: ConnectionLost) -> None:
        self._servers.note_loss(slot.conn.address, Need.ANY_NODE, reason)
        self._failed_servers.note(slot.conn.address)
        self._pool.retire(slot.shared)

    def _disconnect(self) -> None:
        slot, self._slot = self._slot, None
        if slot is not None:
            slot.release()

    def _error_from(self, conn: NodeConnection, error: LanyingError) -> Exception:
        """Returns ``error`` if the subscriber must see it, or else `ConnectionLost`, because another node may serve.

        If the routes have changed, the next connection learns them, and ``check_routes`` raises.
        """
        is_rerouted = self._check_routes is not None and isinstance(error, WrongLog | UnknownLog)
        if isinstance(error, BadRequest | ContinuityError | Trimmed) and not is_rerouted:
            return error
        return refusal_by(conn.address, error)
