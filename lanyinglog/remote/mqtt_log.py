"""The MQTT sessions of ``main``, for an edge process: runs its link (`log.mqtt.edge_link`) to the current leader.

The link has a connection of its own, so that the batches of other clients can't delay its heartbeats. Nothing is opened
or written before the first MQTT client comes.
"""

from __future__ import annotations

import random
from contextlib import suppress
from functools import partial

import structlog
import trio

from lanyinglog.errors import Busy, LanyingError, Lost, NoLeader, NotLeader
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import OpenSession, Update
from lanyinglog.log.mqtt.edge_link import EdgeLink
from lanyinglog.log.mqtt.link import Done
from lanyinglog.log.mqtt.log import CUT_OFF_TIMEOUTS, SessionLog
from lanyinglog.log.mqtt.reports import decode_report, encode_forward
from lanyinglog.log_throttle import LogLimiter
from lanyinglog.net.address import parse_address
from lanyinglog.remote.node_link import NodeLink, keep_connected
from lanyinglog.remote.proposer import RemoteProposer
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.tasks.racing import race
from lanyinglog.tasks.shared_call import SharedCall
from lanyinglog.wire.mqtt import MqttResults, MqttUpdates, PartJoiner, parts_of
from lanyinglog.wire.replies import Error

TICKS = 8
"""How often in an election timeout the link's timers run."""
SILENT_TIMEOUTS = 1.5
"""Election timeouts without a report after which it connects anew. The leader answers two heartbeats in each."""
RETRY_S = 0.1
REFUSED_RETRY_S = 5.0
"""After the leader has refused an incarnation, which costs it an entry."""
_REQUEST = 1

log = structlog.get_logger()


class RemoteMqttLog(SessionLog):
    """The `SessionLog` of the edge process ``name``, which follows ``main`` with ``reader``."""

    def __init__(self, name: str, reader: RemoteReader, proposer: RemoteProposer) -> None:
        self._reader, self._proposer = reader, proposer
        self._flushes: dict[str, SharedCall[None]] = {}  # by the log's id
        self._link: EdgeLink = EdgeLink(name, reader.view.election_timeout_s, random.SystemRandom().uniform)
        self._is_wanted = trio.Event()
        self._is_attached = False
        self._connections = 0
        self._silent_ticks = 0  # since the last report; ticks, so that a pause of this process does not count
        self._refusal: LanyingError | None = None  # why the leader begins no incarnation
        self._address: str | None = None  # of the latest attempt
        self._hint: str | None = None  # the leader that the node there has named
        self._unsent = trio.lowlevel.ParkingLot()
        self._changed = trio.lowlevel.ParkingLot()
        self._held = trio.lowlevel.ParkingLot()
        self._log_limiter = LogLimiter()

    # ------------------------------------------------------------------------------------------------------- SessionLog
    def submit(self, update: Update, done: Done | None = None) -> None:
        if self._refusal is not None and isinstance(update, OpenSession):
            raise type(self._refusal)(self._refusal.message)
        self._link.submit(update, done, trio.current_time())
        if self._link.may_send:
            self._unsent.unpark()

    async def _wait_changed(self) -> None:
        await self._changed.park()

    @property
    def is_ready(self) -> bool:
        return self._is_attached

    async def wait_ready(self) -> None:
        self._is_wanted.set()
        while not self._is_attached:
            await self._changed.park()

    async def wait_forwarded(self, log: str) -> None:
        """Waits until the leader has forwarded to ``log`` all that its outbox had when this was called."""
        if log not in self._flushes:
            self._flushes[log] = SharedCall(partial(self._flush, log))
        await self._flushes[log].call()

    async def _flush(self, log: str) -> None:
        while True:
            with suppress(LanyingError):  # an election
                answer = await self._proposer.operation("mqtt_flush", id=log)
                if answer["flushed"]:
                    return
            await trio.sleep(RETRY_S)

    @property
    def cut_off(self) -> bool:
        """Whether the feed is lost, or the link has lacked a leader for longer than elections take."""
        return self._reader.cut_off or (self._silent_ticks >= CUT_OFF_TIMEOUTS * TICKS and self._refusal is None)

    @property
    def election_timeout_s(self) -> float:
        return self._reader.view.election_timeout_s

    # ------------------------------------------------------------------------------------------------------------ tasks
    async def run(self) -> None:
        """Waits for the first MQTT client, and then keeps the link to the leader connected, until cancelled."""
        await self._is_wanted.wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_time)
            nursery.start_soon(self._follow_feed)
            await keep_connected(self._attempt, self._recover)

    async def _keep_time(self) -> None:
        while True:
            self._link.timeout_s = self.election_timeout_s
            await trio.sleep(self._link.timeout_s / TICKS)
            self._silent_ticks += 1
            self._unsent.unpark()
            self._release()

    async def _follow_feed(self) -> None:
        while True:
            if self._link.awaited_seq is None:
                await self._held.park()
            else:
                await self._reader.wait_changed()
                self._release()

    def _release(self) -> None:
        """Passes on the results of updates that the feed has caught up with. Without a feed they wait for nothing,
        because their clients are being disconnected.
        """
        link = self._link
        link.release(SEQ_MAX if self._reader.cut_off else self._reader.last_seq, trio.current_time())
        link.notify()
        self._changed.unpark_all()
        if link.awaited_seq is not None:
            self._held.unpark()
        if link.may_send:
            self._unsent.unpark()

    async def _attempt(self) -> None:
        known = self._reader.view.leader_client  # even without a feed: the ends of connections need none
        self._address, self._hint = self._hint or known, None
        if self._address is None:
            await self._pause()
        else:
            await race(partial(self._use_connection, self._address), partial(self._watch, known))

    async def _pause(self) -> None:
        await trio.sleep(RETRY_S if self._refusal is None else REFUSED_RETRY_S)

    async def _recover(self, error: LanyingError) -> None:
        if isinstance(error, NotLeader) and error.hint != self._address:
            self._hint = error.hint
        if isinstance(error, Lost):
            self._link.reset()
            self._release()
        is_refused = isinstance(error, Busy) and not self._link.incarnation
        self._refusal = error if is_refused else None
        is_trouble = is_refused or isinstance(error, Lost) or self._silent_ticks >= CUT_OFF_TIMEOUTS * TICKS
        if is_trouble and (count := self._log_limiter.due(trio.current_time())):
            log.warning("mqtt_link_lost", why=error.message, count=count)
        await self._pause()

    async def _watch(self, known: str | None) -> None:
        """Returns when the feed names another leader than ``known``. Raises `NoLeader` if the node is silent."""
        ticks = 0
        while self._reader.view.leader_client in (known, None):
            await trio.sleep(self.election_timeout_s / TICKS)
            ticks += 1
            if min(ticks, self._silent_ticks) >= SILENT_TIMEOUTS * TICKS:
                raise NoLeader("the leader does not answer")

    async def _use_connection(self, address: str) -> None:
        conn = await self._reader.dial(parse_address("leader_client", address))
        self._connections += 1
        try:
            await conn.send(self._link.attach(), _REQUEST)
            await race(partial(self._receive, conn), partial(self._send, conn, address))
        finally:
            self._is_attached = False
            await conn.aclose()

    async def _receive(self, conn: NodeLink) -> None:
        joiner = PartJoiner()
        while True:
            for _, message in await conn.receive():
                if isinstance(message, Error):
                    raise message.exception()
                if isinstance(message, MqttResults) and (content := joiner.add(message)) is not None:
                    self._link.receive(decode_report(content))
                    if not self._is_attached:
                        self._is_attached, self._refusal = True, None
                        self._unsent.unpark()
                self._silent_ticks = 0
            self._release()

    async def _send(self, conn: NodeLink, address: str) -> None:
        while True:
            message = None
            if self._is_attached:
                self._link.keep_time(self._connections, address, now := trio.current_time())
                message = self._link.take(now, is_local=False)
            if message is None:
                await self._unsent.park()
                continue
            for part, more in parts_of(encode_forward(message)):
                await conn.send(MqttUpdates(part, more), _REQUEST)
