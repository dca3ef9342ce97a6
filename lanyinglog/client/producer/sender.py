"""The background task that sends a client's batches to the current leader.

`pipeline` decides what to send next. While anything is unsettled, the sender finds the leader and then sends, receives
and checks liveness concurrently until the connection ends. A numbered batch is retried until its outcome is known, even
if its caller has given up, because later batches depend on it.

A connection ends when either side closes it or the node loses leadership. The sender also leaves it if the node is
silent and another answers (`network.liveness`), or if it answers only pings (`Timing.stall_s`). Resending is idempotent
(P4), so leaving too early costs bandwidth, never correctness. `uploads` adapts it to a slow link.
"""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Self

import anyio
import anyio.lowlevel

from lanyinglog.client.eventloop import FOREIGN, LoopOwner, clock, events
from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.connection import SEND_BYTES, NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost, FailureKind, kind_of
from lanyinglog.client.network.link_quality import FRAME_BYTES
from lanyinglog.client.network.reconnect import with_reconnects
from lanyinglog.client.network.watcher import Watcher
from lanyinglog.client.producer import uploads
from lanyinglog.client.producer.batching import Batch, PublishCall
from lanyinglog.client.producer.flight import FlightState, InflightBatch
from lanyinglog.client.producer.malloc_tuning import keep_freed_memory
from lanyinglog.client.producer.overlap import JointOverlap
from lanyinglog.client.producer.pipeline import Pipeline
from lanyinglog.client.producer.sequencer import JOINT_BATCHES_MIN, Advice
from lanyinglog.client.write_marks import MarkedWrite
from lanyinglog.errors import LanyingError, NotLeader, NotSent, Rewound, UnknownLog, WrongLog
from lanyinglog.format.results import Stored
from lanyinglog.tasks.racing import race
from lanyinglog.wire.connection import Received
from lanyinglog.wire.replies import Acked, Error
from lanyinglog.wire.requests import Publish

DRAIN_S = 0.1
"""How long to wait for outstanding replies after `NotLeader`, so that fewer outcomes are unknown."""
IDLE_S = 3600.0
"""After this long idle, the sender takes a new producer id (`Sequencer.renew_id`). The log remembers an idle producer
for a week, or until there are 1,000,000 newer ones.
"""


class _Slot:
    """Holds one publish and its request id until it has been completely written."""

    def __init__(self) -> None:
        self.content: tuple[Publish, int] | None = None
        """The publish being written, or None."""
        self._changed = anyio.Event()

    def put(self, content: tuple[Publish, int] | None) -> None:
        self.content = content
        self._changed.set()
        self._changed = anyio.Event()

    async def empty(self) -> None:
        while self.content is not None:
            await self._changed.wait()

    async def filled(self) -> tuple[Publish, int]:
        while self.content is None:
            await self._changed.wait()
        return self.content


class _Progress:
    """What the senders of one client wake when any of them has made progress."""

    event: anyio.Event | None = None  # exists only while a task waits


class Sender(Pipeline):
    """A `Pipeline` connected to the network. Callers `add` or `send` messages, and `run` transmits them.

    ``sibling`` is the client's sender for another log, if it has one.
    """

    def __init__(
        self, servers: Servers, *, on_rewind: Callable[[Rewound], None] | None = None, sibling: Self | None = None
    ) -> None:
        super().__init__(new_id=lambda: os.urandom(16), log=servers.log, router=sibling.router if sibling else None)
        keep_freed_memory()
        self._on_rewind = on_rewind or _warn
        self._servers = servers
        self._timing = servers.timing
        self._backoff = servers.timing.backoff()
        self._now = clock()
        self.owner = LoopOwner()
        """The only event loop and process that may use this sender. Use elsewhere would duplicate batch numbers."""
        self._new_event = events()
        self._work = self._new_event()
        self._recovered = anyio.Event()
        self._progress: _Progress = sibling._progress if sibling else _Progress()
        self._flights: dict[int, InflightBatch[Batch]] = {}  # by request id
        self._marked: dict[InflightBatch[Batch], MarkedWrite] = {}  # the flights whose seqs a subscription needs
        self._large = _Slot()
        self._overlap = JointOverlap()
        self._uploads: uploads.PacedUploads  # of the connection
        self._watcher: Watcher  # of the connection
        self._leaving: ConnectionLost | None = None  # why the node has told the sender to leave
        self._pause_s = 0.0
        self._reply_due_since = 0.0  # since when a reply has been due
        self._replied_at = 0.0  # when the last reply arrived
        self._sleeping = False  # the task waits to be woken
        self._sleeps_until = math.inf  # when the task wakes by itself
        self._conn: NodeConnection | None = None  # the connection to the leader
        self._is_single = False  # the last batch was one call, and no other came before its answer
        self._was_awaited = True  # a task has waited for the last answer, and may be about to publish again
        # shielded, so that a cancelled task can still publish during cleanup
        self._running = anyio.CancelScope(shield=True)

    # ------------------------------------------------------------------------------------------------------- users
    def add(self, call: PublishCall) -> bool:
        """Appends a call, even to a full buffer. Thread-safe. If it returns True, the caller must schedule `wake`."""
        return self._queue(call) and self._sleeping and self._sequencer.has_capacity

    def send(self, call: PublishCall) -> None:
        """Appends a call like `add`, and wakes the task if needed, or sends directly. Event loop thread only."""
        conn = None
        batch = None
        if self._is_single:
            conn = self._idle_connection()
        if conn is not None:
            batch = self._accumulator.bypass(call)
        if conn is None or batch is None:
            if self.add(call):
                self.wake()
            return
        self.yield_due = True
        self._sequencer.push(batch)
        try:
            self._send_now(conn)
        except Exception as error:
            self._fail(error)

    def wake(self) -> None:
        """Signals that a batch is ready, or due sooner. Event loop thread only."""
        try:
            self._schedule_send(directly=self._is_single)
        except Exception as error:
            self._fail(error)

    def _schedule_send(self, *, directly: bool) -> None:
        """Makes sure that the next batch is sent on time. With ``directly`` it may be sent within this call.

        That saves a task switch. But concurrent publishes should share a batch, so the first must not be sent before
        the others are queued.
        """
        ready_in = self._ready_in()
        if ready_in == 0.0 and directly and (conn := self._idle_connection()) is not None:
            self._take_batch()
            self._send_now(conn)
        elif not ready_in or self._now() + ready_in < self._sleeps_until:
            self._wake_task()

    def resume(self) -> None:
        self._notify_progress()
        if self._accumulator.messages or self._sequencer.has_to_send:
            self._wake_task()

    def _wake_task(self) -> None:
        self._sleeping = False
        self._work.set()

    def _idle_connection(self) -> NodeConnection | None:
        """Returns the connection if it is idle, so that a batch can be written without the sending task."""
        conn = self._conn
        if (
            self._sleeping
            and conn is not None
            and conn.may_send_now
            and conn.silent_at is None
            and self._large.content is None
            and self._sequencer.is_idle
            and not self._is_paced
            and not conn.link.wants_small_frames
            and not self._uploads.needs_probe(self._accumulator.bytes)
        ):
            return conn
        return None

    def _send_now(self, conn: NodeConnection) -> None:
        """Writes the pipeline's first batch. The sending task writes any remainder."""
        publish = self._next_publish(conn)
        if publish is not None and (len(publish[0].batch) > SEND_BYTES or not conn.send_now(*publish)):
            self._large.put(publish)
        if publish is None or self._accumulator.messages or self._sequencer.has_to_send:
            self._wake_task()

    def require_reachable(self) -> Awaitable[None]:
        """Raises `NotSent` if no leader has answered for ``fail_fast_after``. See `Servers.require_reachable`."""
        return self._servers.require_reachable(Need.LEADER, NotSent)

    def timeout_message(self, timeout: float) -> str:
        of_log = f" from the log {self.log}" if self.router.is_split else ""
        if self._sequencer.is_held:
            return f"no acknowledgement{of_log} within {timeout:g} s: earlier messages still await their former log"
        return f"no acknowledgement{of_log} within {timeout:g} s: {self._servers.nodes.explain()}"

    @property
    def is_due(self) -> bool:
        """Whether any message is outstanding, other than those that are lingering."""
        return self._sequencer.unsettled > 0 or self._accumulator.ready_in(flush=self.router.flushers > 0) == 0.0

    async def wait_progress(self) -> None:
        """Waits until replies arrive or buffer space is freed, here or for another log."""
        if self._progress.event is None:
            self._progress.event = anyio.Event()
        await self._progress.event.wait()

    @contextmanager
    def flushing(self) -> Iterator[None]:
        """Suspends lingering within the block, because a caller is waiting for the queued messages."""
        self.router.flushers += 1
        self.wake_all()
        try:
            yield
        finally:
            self.router.flushers -= 1

    def wake_all(self) -> None:
        """Calls `wake` on the sender of each log."""
        for sender in list(self.router.pipelines.values()):
            sender.wake()

    def _notify_progress(self) -> None:
        if self._marked:
            self._end_marked()
        if (event := self._progress.event) is not None:
            event.set()
            self._progress.event = None

    def _mark(self, flight: InflightBatch[Batch]) -> None:
        """Tells the subscriptions that have not started yet of ``flight``, unless the log may have it already."""
        if flight.tainted or flight in self._marked:
            return
        write = self._servers.write_marks.begin_write(self.log)
        if write is not None:
            self._marked[flight] = write

    def _end_marked(self) -> None:
        """Ends the wait for flights that are settled, or surely not stored so far. Sending one again marks it anew."""
        for flight in list(self._marked):
            if flight.state is FlightState.DONE or not flight.may_be_stored:
                self._marked.pop(flight).end()

    def stop(self, failure: Exception, reason: str) -> None:
        """Fails all outstanding messages and ends `run`. Later calls to `add` raise ``failure``."""
        self._give_up(self._accumulator.shut(failure), reason)
        self._running.cancel()

    # ------------------------------------------------------------------------------------------------------- task
    async def run(self) -> None:
        """Sends batches to the leader until `stop`. An unexpected error ends it, and is raised to publishers.
        Subscriptions continue.
        """
        try:
            with self._running:
                await with_reconnects(self._servers, self._connect, self._drive, self._backoff)
        except Exception as error:
            self._fail(error)
        except BaseException:  # asyncio cancels all tasks when a loop ends, and some programs then begin another
            self.stop(NotSent(FOREIGN), "the event loop has ended")
            raise

    def _fail(self, error: Exception) -> None:
        self.stop(cause := _cause_of(error), f"publishing ended: {cause!r}")

    async def _connect(self) -> NodeConnection:
        """Waits until there is something to send, and connects to the leader."""
        while True:
            while self._accumulator.messages == 0 and self._sequencer.unsettled == 0:
                await self._sleep_until_work()
            try:
                return await self._servers.open_leader()
            except LanyingError as error:  # no node speaks this client's protocol, or there is no such log
                unsent = error if isinstance(error, UnknownLog) else None
                self._give_up(self._accumulator.drain(), error.message, unsent=unsent)

    async def _drive(self, conn: NodeConnection) -> None:
        """Uses one connection until it ends, and raises `ConnectionLost` with the reason."""
        self._flights.clear()
        self._leaving, self._pause_s = None, 0.0
        self._large = _Slot()
        self._watcher = Watcher(
            self._servers,
            conn,
            Need.LEADER,
            is_reply_due=self._is_reply_due,
            unconfirmed_bytes=self._unconfirmed_bytes,
            on_recovery=self._resume_sending,
        )
        self._conn = conn
        self._uploads = uploads.PacedUploads(conn, self._watcher.expect_reply)
        self._use_limits(conn.welcome.limits)
        self._sequencer.joiner.is_offered = conn.welcome.joint
        try:
            self._check_eras(conn)
            parts = (partial(part, conn) for part in (self._send, self._write, self._receive, self._check_progress))
            await race(self._watcher.run, *parts)
            assert self._leaving is not None
            raise self._leaving
        finally:
            self._conn = None
            self._sequencer.connection_lost()
            if self in self.router.moving:
                self.router.move()

    def _is_reply_due(self) -> bool:
        return self._sequencer.awaits_reply or self._uploads.awaits_reply

    def _unconfirmed_bytes(self) -> int:
        return sum(len(flight.encoded) for flight in self._flights.values()) + self._uploads.unconfirmed_bytes

    def _resume_sending(self) -> None:
        """Lets sending go on when a silent node answers again. Its silence does not count as a stall, because an upload
        may have caused it.
        """
        self._reply_due_since = self._now()
        self._recovered.set()

    @property
    def _is_paced(self) -> bool:
        return self._accumulator.small_limits is not None

    def _adapt_to_link(self, conn: NodeConnection) -> None:
        if conn.link.wants_small_frames:
            self._use_small_batches(FRAME_BYTES, uploads.WINDOW)
        elif self._is_paced:
            self._use_small_batches(None)

    def _check_eras(self, conn: NodeConnection) -> None:
        """Checks the node's eras (`Sequencer.joins`), and calls ``on_rewind`` if acknowledged messages are lost."""
        try:
            if not self._sequencer.joins(conn.welcome.lineage):
                raise ConnectionLost(f"{conn.address} does not know its log's eras yet")
        except Rewound as rewound:
            self._on_rewind(rewound)

    async def _sleep_until_work(self, ready_in: Callable[[], float | None] = lambda: None) -> None:
        """Sleeps until woken, or for ``ready_in()`` seconds unless that is None."""
        # Set the flag, then recheck the queue. Other threads add, then check the flag, so no wake-up is lost.
        self._sleeping = not self._work.is_set()
        limit_s = ready_in()
        if limit_s != 0.0 and (
            limit_s is not None or self._accumulator.messages == 0 or not self._sequencer.has_capacity
        ):
            if limit_s is None:
                await self._work.wait()
            else:
                self._sleeps_until = self._now() + limit_s
                try:
                    with anyio.move_on_after(limit_s):
                        await self._work.wait()
                finally:
                    self._sleeps_until = math.inf
        self._sleeping = False
        self._work = self._new_event()

    # ------------------------------------------------------------------------------------------------- connection
    async def _send(self, conn: NodeConnection) -> None:
        while not self._leaving:
            if self._pause_s:
                await anyio.sleep(self._pause_s)
                self._pause_s = 0.0
            if conn.silent_at is not None:  # a batch that waits can still end as `NotSent`
                self._recovered = anyio.Event()
                await self._recovered.wait()
                continue
            if self._uploads.needs_probe(self._accumulator.bytes):
                await self._large.empty()
                await self._uploads.probe()
                continue  # it may have to leave by now
            self._adapt_to_link(conn)
            if self._ready_in() == 0.0:
                self._take_batch()
            if self._large.content is not None:
                await self._large.empty()
                if self._leaving or self._pause_s:
                    continue
            publish = self._next_publish(conn)
            if publish is None:
                await self._sleep_until_work(self._ready_in)
            elif self._uploads.needs_parts(publish[0]):
                await self._uploads.send_in_parts(*publish)
            elif len(publish[0].batch) <= SEND_BYTES:
                await conn.send(*publish)
            else:
                self._large.put(publish)
                await anyio.lowlevel.checkpoint()  # start writing it before encoding the next
        await anyio.sleep(DRAIN_S)

    def _next_publish(self, conn: NodeConnection) -> tuple[Publish, int] | None:
        """Returns the next publish and its request id, or None if none can be sent now."""
        reply_due = self._sequencer.awaits_reply
        now = self._now()
        if not reply_due and now - self._replied_at > IDLE_S:
            self._sequencer.renew_id()
        self._watcher.expect_reply()
        flight = self._next_flight()
        if flight is None:
            return None
        if not reply_due:
            self._reply_due_since = now
        if flight.is_joint:
            self._overlap.sent(self._now(), encoding_since=now)
        self._mark(flight)
        request = conn.new_request()
        self._flights[request] = flight
        return Publish(flight.encoded, self._servers.log), request

    async def _write(self, conn: NodeConnection) -> None:
        """Writes large batches, so that the next one can be encoded meanwhile."""
        while True:
            await conn.send(*await self._large.filled())
            self._large.put(None)

    async def _receive(self, conn: NodeConnection) -> None:
        while not (self._leaving and not self._sequencer.awaits_reply):
            try:
                for received in await conn.receive():
                    self._on_reply(conn, received)
            finally:
                self.deliver()  # also what came before an answer that ends the connection
            if self._sequencer.has_to_send or self._leaving:
                self._wake_task()
            elif self._accumulator.messages:
                self._schedule_send(directly=not self._was_awaited)

    def _on_reply(self, conn: NodeConnection, received: Received) -> None:
        flight = self._flights.pop(received.request, None)
        if flight is None:
            if self._uploads.on_reply(*received):  # otherwise a pong
                self._replied_at = conn.heard_at
                self.steps += 1
            return
        self._replied_at = conn.heard_at
        if self._is_paced:
            self._uploads.note_arrival(min(len(flight.encoded), 2 * FRAME_BYTES), is_busy=bool(self._flights))
        if isinstance(received.message, Acked):
            message = received.message
            self._backoff.reset()
            self._servers.note_served(Need.LEADER)
            ack = Stored(message.first_seq, message.count, message.timestamp, message.duplicate, self.log)
            self._servers.seen.note(conn.welcome.lineage, message.first_seq + message.count - 1)
            if flight in self._marked:
                self._marked[flight].note_stored(message.first_seq)
            self._sequencer.acked(flight, ack)
            # After a lone call, the next is sent within its call (`send`). And a task that has awaited this reply
            # may queue its next message before the next batch is made.
            self._is_single = not flight.is_joint and flight.batch.is_one_call and self._accumulator.messages == 0
            self._was_awaited = self._is_single or flight.batch.is_awaited
            if flight.is_joint:
                self._plan_next_joint(len(flight.batches), conn.heard_at)
        elif isinstance(received.message, Error):
            self._on_error(flight, received.message)
        else:
            raise ConnectionLost(f"{conn.address} answered a publish with {received.message.NAME}")

    def _plan_next_joint(self, answered: int, now: float) -> None:
        waiting = self._accumulator.closed_batches
        self._sequencer.joiner.parts_max = self._overlap.parts_max(answered + waiting, now)
        if self._overlap.is_worthwhile(now) and waiting >= JOINT_BATCHES_MIN:
            self._was_awaited = False  # so that these leave before the answered callers run

    def _on_error(self: Self, flight: InflightBatch[Batch], answer: Error) -> None:
        error = answer.exception()
        if isinstance(error, NotLeader):
            self._servers.nodes.leader = self._servers.nodes.learn(error.hint)
        elif isinstance(error, WrongLog):
            self.router.moving.add(self)
        advice = self._sequencer.failed(flight, error, answer.outcome)
        if advice is Advice.PAUSE:
            self._pause_s = self._backoff.next_s()
        elif advice is Advice.LEAVE:
            self._leaving = ConnectionLost(error.message, kind_of(error))

    async def _check_progress(self, conn: NodeConnection) -> None:
        """Abandons a node that is alive, but acknowledges nothing."""
        stall_s, waited_s = self._timing.stall_s, 0.0
        while waited_s < stall_s + 2 * conn.link.queue_s or conn.silent_at is not None:
            await anyio.sleep(max(stall_s - waited_s, stall_s / 100))
            waited_s = self._now() - max(self._replied_at, self._reply_due_since) if self._sequencer.awaits_reply else 0
        raise ConnectionLost(f"{conn.address} acknowledged nothing for {stall_s:g} s", FailureKind.TIMEOUT)


def _warn(rewound: Rewound) -> None:
    logging.getLogger("lanyinglog").warning("published messages were lost: %s", rewound.message)


def _cause_of(error: Exception) -> Exception:
    """Unwraps nested exception groups that hold a single exception."""
    while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
