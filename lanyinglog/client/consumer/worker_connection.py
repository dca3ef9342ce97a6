"""A worker's connection to the leader: joins the group, receives messages, and sends outcomes and heartbeats.

After a leader change it reconnects, claims the worker's jobs again, and resends unconfirmed acks. It shares the jobs'
state with `worker.Jobs`, which sets `WorkerConnection.send_due` after a change, and waits for its `progress`.
"""

from __future__ import annotations

import logging
import math
import os
import platform
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import anyio

from lanyinglog.client.consumer.demand import Demand
from lanyinglog.client.consumer.free_slots import FreeSlots
from lanyinglog.client.consumer.inflight import InflightJobs
from lanyinglog.client.consumer.transaction_queue import REQUESTS_MAX, TransactionQueue
from lanyinglog.client.consumer.worker_protocol import LeaderFrame, WorkerProtocol
from lanyinglog.client.eventloop import clock, events
from lanyinglog.client.given_jobs import GivenJobs, next_moment
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.client_state import Need, keeping_timeouts
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.link_quality import FRAME_BYTES
from lanyinglog.client.network.reconnect import with_reconnects
from lanyinglog.client.network.watcher import Watcher
from lanyinglog.client.requests.operations import find_group
from lanyinglog.client.shared_errors import raise_again
from lanyinglog.errors import (
    BadRequest,
    LanyingError,
    Rewound,
    Trimmed,
    Unavailable,
    UnsupportedVersion,
    WrongLog,
)
from lanyinglog.format.groups import new_worker_id
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.format.topics import uncovered
from lanyinglog.tasks.backoff import Backoff
from lanyinglog.tasks.racing import race
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Received
from lanyinglog.wire.fields import NAME_BYTES_MAX
from lanyinglog.wire.groups import DELAY_S_MAX, Deliver, Work, Working
from lanyinglog.wire.replies import Acked, Error, Unsubscribed
from lanyinglog.wire.requests import Ping, Start

_log = logging.getLogger("lanyinglog")
CREDIT_BYTES = 8 << 20
"""The bytes of messages that a worker may hold."""
JOIN_SILENCES_MAX = 16
"""The time for joining doubles with each attempt that fails, up to this many `Timing.silence_s`."""
SLOW_CREDIT_BYTES = 2 * FRAME_BYTES
"""The bytes that a worker may hold on a slow link. No job starts while a confirmation waits behind deliveries."""

BeforeWrite = Callable[[float], None]
"""Called with the time before frames are taken for sending, so that it can add outcomes."""


class JoinRequest(NamedTuple):
    """What the program has asked of `Client.work`. Without a ``log``, the connection finds that of the group."""

    log: str | None
    group: str
    options: Mapping[str, Any]
    start: Start
    credit: int


class WorkerConnection:
    """Keeps one worker in its group, over as many connections as that takes."""

    def __init__(
        self,
        logs: Logs,
        asked: JoinRequest,
        *,
        timeout: float,
        inflight: InflightJobs,
        demand: Demand,
        slots: FreeSlots,
        transactions: TransactionQueue,
        given: GivenJobs,
    ) -> None:
        self._logs = logs
        self._asked = asked
        self._timeout = timeout
        self._inflight = inflight
        self._slots = slots
        self._transactions = transactions
        self._given = given
        self.protocol = WorkerProtocol(inflight, demand)
        self._now = clock()
        self._new_event = events()

        self.servers = logs.servers(asked.log or MAIN)
        self._routes = logs.routes  # the routes by which `servers` were chosen
        self._is_located = asked.log is not None  # whether `servers` are those of the group's log
        silence_s = self.servers.timing.silence_s
        self._backoff = self.servers.timing.backoff()
        self._join_limits = Backoff(2 * silence_s, JOIN_SILENCES_MAX * silence_s)
        self._silent_at: float | None = None  # since when the last connection was silent
        self._scope = anyio.CancelScope()

        self.member = new_worker_id()
        """The id under which the leader knows this worker, across connections."""
        self.revision: int | None = None
        """The revision of the group that this worker has joined."""
        self.lineage: Lineage = ()
        """The eras of the log that the jobs come from."""
        self._era: str | None = None  # the era in which it has joined
        self._attempts = count(1)  # numbers the joins, so that the leader can refuse an overtaken one
        self._credit_bytes = CREDIT_BYTES
        self._heartbeat_s = silence_s / 2
        self._unasked_filters: list[str] = []  # the group's filters of which this worker has warned

        self.progress = self._new_event()
        """Set, and replaced, when frames have arrived or have been written."""
        self.send_due = self._new_event()
        """Set when there may be something to send, or a job may start."""
        self.failure: LanyingError | None = None
        """The error that the next waiting call gets."""
        self.has_joined = False
        self.has_ended = False

    async def run(self, before_write: BeforeWrite) -> None:
        """Stays connected until the worker leaves or fails permanently, and then wakes all waiters with the reason."""
        work = partial(self._work, before_write)
        failure: LanyingError = Unavailable("the worker is closed, because its block or its client has ended")
        try:
            with self._scope, keeping_timeouts():
                await with_reconnects(self.servers, self._connect, work, self._backoff, is_final=self._is_final)
        except LanyingError as error:
            failure = error
        finally:
            self.stop()
            self._fail(failure)

    def stop(self) -> None:
        """Ends the connection for good. Jobs that have begun are lost."""
        self.has_ended = True
        self._given.newest = None
        self._inflight.lose_begun()
        self._scope.cancel()

    async def wait_progress(self) -> None:
        """Waits until frames have arrived or been written. Raises a pending `failure` first."""
        if self.has_ended:
            await anyio.lowlevel.checkpoint()  # or a caller that retries would block the event loop for ever
        self.raise_failure()
        await self.progress.wait()

    def raise_failure(self) -> None:
        """Raises the pending failure and clears it, so that the caller may retry, unless the worker has ended."""
        failure = self.failure
        if not self.has_ended:
            self.failure = None
        if failure is not None:
            raise_again(failure)

    def _fail(self, error: LanyingError) -> None:
        self.failure = error
        self._slots.wake_all()
        self._notify_progress()

    def _notify_progress(self) -> None:
        self.progress.set()
        self.progress = self._new_event()

    # ------------------------------------------------------------------------------------------------------- connecting
    async def _connect(self) -> NodeConnection:
        """Connects to the leader. Waiting callers get `Unavailable` after each timeout."""
        while True:
            began_at = self._silent_at or self._now()
            self._silent_at = None
            with anyio.CancelScope(deadline=began_at + self._timeout):
                if self._is_located:
                    return await self.servers.open_leader()
                return await self._logs.routed(self._locate, timeout=math.inf, is_read=True)
            self._fail(Unavailable(f"no leader answered within {self._timeout:g} s: {self.servers.nodes.explain()}"))

    async def _locate(self, routes: Routes) -> NodeConnection:
        """Connects to the leader of the log that has the group's filters, or without any, a group of this name."""
        if "filters" in self._asked.options:
            log = routes.log_of_group(self._asked.group, self._asked.options["filters"])
        else:
            log = await find_group(self._logs, routes, self._asked.group, timeout=math.inf)
        self.servers, self._routes = self._logs.servers(log), routes
        return await self.servers.open_leader()

    def _is_final(self, error: LanyingError) -> bool:
        if isinstance(error, WrongLog) and not self._is_located and error.hint not in self._routes.names:
            return False  # the hinted log was created just now, and the next connection learns of it
        return isinstance(error, BadRequest | Rewound | Trimmed | UnsupportedVersion)

    async def _work(self, before_write: BeforeWrite, conn: NodeConnection) -> None:
        """Works over one connection, until it fails or the worker has left the group."""
        self.lineage = conn.welcome.lineage
        watcher = Watcher(
            self.servers, conn, Need.LEADER, awaits_pushes=lambda: True, unconfirmed_bytes=self._unconfirmed_bytes
        )
        watcher.give_up_within(self._timeout)
        try:
            await race(partial(self._join_and_work, conn, before_write), watcher.run)
        finally:
            self._silent_at = conn.silent_at
        await conn.aclose()

    def _unconfirmed_bytes(self) -> int:
        return self._transactions.unconfirmed_bytes

    async def _join_and_work(self, conn: NodeConnection, before_write: BeforeWrite) -> None:
        request = conn.new_request()
        await self._join(conn, request)
        await race(partial(self._read_loop, conn, request), partial(self._write_loop, conn, request, before_write))

    async def _join(self, conn: NodeConnection, request: int) -> None:
        """Joins the group, and claims the messages that this worker still holds."""
        asked_at = self._now()
        claims = self._inflight.claims()
        weak_claims = self._inflight.weak_claims()
        silence_s = self.servers.timing.silence_s
        self._credit_bytes = _credit_bytes_for(conn)
        self._heartbeat_s = silence_s / 2 + conn.link.queue_s
        heartbeat_ms = math.ceil(min(self._heartbeat_s, DELAY_S_MAX) * 1_000)
        work = Work(
            self._asked.group,
            self.member,
            self._asked.options,
            self._asked.start,
            self._asked.credit,
            self._credit_bytes,
            self._era,
            claims,
            self.servers.log,
            self.revision,
            heartbeat_ms,
            next(self._attempts),
            wants=True,
            failed=tuple(weak_claims),
            delays_ms=tuple(weak_claims.values()),
            host=_host_name(),
            process=os.getpid(),
            mixed=True,
        )
        self._transactions.connection_lost()
        problem = f"{conn.address} did not accept the worker"  # a new leader may delay its reply briefly
        reply = await conn.within(problem, self._join_limits.next_s(), partial(conn.ask, work, request=request))
        if not isinstance(reply, Working):
            raise ConnectionLost(f"{conn.address} answered a worker with {reply.NAME}")
        self._era, self.revision = reply.era, reply.number
        self.protocol.joined(reply, asked_at, self._now())
        self._warn_of_unasked_topics(reply.options["filters"])
        offers_joint = conn.welcome.joint and not conn.link.wants_small_frames
        self._transactions.joined(reply.lost, offers_joint=offers_joint)
        self._backoff.reset()
        self._join_limits.reset()
        self.servers.note_served(Need.LEADER)
        self.has_joined = self._is_located = True
        self.failure = None  # an outage that no caller noticed is over
        self._notify_progress()

    def _warn_of_unasked_topics(self, group_filters: Sequence[str]) -> None:
        if "filters" not in self._asked.options:
            return
        unasked = uncovered(group_filters, by=self._asked.options["filters"])
        if unasked and unasked != self._unasked_filters:
            _log.warning(
                "the group %r was changed, so this worker also gets %s, which it did not ask for",
                self._asked.group,
                ", ".join(unasked),
            )
        self._unasked_filters = unasked

    # ---------------------------------------------------------------------------------------------------------- reading
    async def _read_loop(self, conn: NodeConnection, request: int) -> None:
        while not self.has_ended:
            for received in await conn.receive():
                self._on_frame(conn, request, received)
            if self._credit_bytes != _credit_bytes_for(conn) and not self.protocol.is_leaving:
                raise ConnectionLost(f"the link to {conn.address} has changed its speed")  # only a join sets the credit

    def _on_frame(self, conn: NodeConnection, request: int, received: Received) -> None:
        message = received.message
        if received.request != request:
            if isinstance(message, Acked):
                self.servers.seen.note(conn.welcome.lineage, message.first_seq + message.count - 1)
            self._on_reply(received.request, message)
            return
        if isinstance(message, Deliver):
            self._note_given(conn.welcome.lineage or self.lineage, message.last_seq)
        if isinstance(message, LeaderFrame):
            self.protocol.receive(message, self._slots.count, self._now())
        elif isinstance(message, Unsubscribed):
            self.has_ended = True
        elif isinstance(message, Error):
            raise message.exception()
        else:
            raise ConnectionLost(f"{conn.address} sent {message.NAME} to a worker")
        self.send_due.set()
        self._notify_progress()

    def _note_given(self, lineage: Lineage, seq: int) -> None:
        """Makes later reads include the commits of jobs up to ``seq`` (P11)."""
        main = self._logs.main
        self.servers.seen.note(lineage, seq)
        self._given.note(self.servers.log, lineage, seq, main.lineage)
        if self.servers.log != MAIN:
            main.seen.foreign_job_at = next_moment()

    def _on_reply(self, request: int, message: WireMessage) -> None:
        """Handles the reply to a ping or a transaction."""
        if isinstance(message, Acked):
            self._transactions.acked(
                request, Stored(message.first_seq, message.count, message.timestamp, log=self.servers.log)
            )
            self.send_due.set()
        elif isinstance(message, Error) and self._transactions.failed(request, message.exception()):
            self.send_due.set()

    # ---------------------------------------------------------------------------------------------------------- writing
    async def _send_transactions(self, conn: NodeConnection, request: int) -> None:
        for _ in range(REQUESTS_MAX):
            # A task that has been woken starts a job and sets `send_due` again.
            taken = self._transactions.take(expects_more=self._slots.count > 1 and not self._slots.are_all_asleep)
            if not taken:
                return
            asked = conn.new_request()
            await conn.send(self._transactions.frame(taken, work=request, request=asked), asked)

    def _wake_slots(self) -> None:
        """Wakes as many waiting tasks as there are jobs that may start."""
        if not self._slots.are_all_asleep:  # a task that has been woken sets `send_due` again
            return
        if self._inflight.prepare_start(self._now()):
            self._slots.wake(self._inflight.count_admitted(self._slots.count))
        elif self._inflight.start_needs_frame:
            self.send_due.set()

    async def _write_loop(self, conn: NodeConnection, request: int, before_write: BeforeWrite) -> None:
        """Sends outcomes, transactions and the heartbeats by which the leader knows that this worker is alive."""
        heartbeat_s = self._heartbeat_s
        ping_at = self._now() + heartbeat_s
        while True:
            self.send_due = self._new_event()
            now = self._now()
            before_write(now)
            if self._slots.are_all_asleep:
                self._inflight.prepare_start(now)
            frames = self.protocol.take_frames(self._slots.count, now)
            if frames:
                await conn.send_together([(frame, request) for frame in frames])
                self.protocol.written()
                self._notify_progress()
            if self.protocol.has_unsubscribed:
                await anyio.sleep_forever()
            self._wake_slots()
            await self._send_transactions(conn, request)
            wake_at = min(ping_at, self.protocol.deadline)
            with anyio.move_on_after(max(0.0, wake_at - self._now())):
                await self.send_due.wait()
            now = self._now()
            if now >= ping_at:
                ping_at = now + heartbeat_s
                await conn.send(Ping(), conn.new_request())


def _host_name() -> str:
    return platform.node().encode(errors="replace")[:NAME_BYTES_MAX].decode(errors="ignore")


def _credit_bytes_for(conn: NodeConnection) -> int:
    if conn.link.wants_small_frames:
        return SLOW_CREDIT_BYTES
    return CREDIT_BYTES
