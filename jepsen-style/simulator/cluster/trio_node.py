"""A node in which everything from the session down to the store is the product's code, running on trio.

Only the socket (`ByteStream`) and the threads of disk calls are replaced. All such nodes share one clock, and can't be
paused. All other faults apply.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import Any

import trio

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.errors import CorruptEntry, StoreError
from lanyinglog.gateway.server import serve_web
from lanyinglog.limits import Limits
from lanyinglog.log.core import LogCore
from lanyinglog.log.disk_reads import ThreadUsage
from lanyinglog.log.driver import Driver
from lanyinglog.log.loop import Ready
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.log.tables.expiry import RowExpiry
from lanyinglog.log.writer import is_small
from lanyinglog.mqtt.leader.duties import run_mqtt_duties
from lanyinglog.mqtt.leader.retained_expiry import RETAINED_AGES
from lanyinglog.mqtt.server.server import MqttServer
from lanyinglog.node.leadership import leave
from lanyinglog.raft.messages import PeerMessage
from lanyinglog.session.context import StoredContext
from lanyinglog.session.registry import ClientInfo
from lanyinglog.session.requests import serve_session
from lanyinglog.store.types import Writes
from simulator.cluster.byte_streams import ByteStream, HttpListener
from simulator.cluster.node import Node, ProcessDied
from simulator.history import Violation
from simulator.virtual_io.network import Connection
from simulator.virtual_io.tcp import Host


class TimedStore:
    """The store as the loop's driver uses it. A write takes its time on the node's disk."""

    def __init__(self, node: TrioNode) -> None:
        self._node = node
        self._incarnation = node.incarnation

    def write(self, writes: Writes) -> None:
        raise AssertionError("writes must run in a thread, or in its replacement")

    def has_capacity(self) -> bool:
        """Always true, because a simulated disk has no reserve."""
        return True

    def install_step(self) -> bool:
        raise AssertionError("steps must run in a thread, or in its replacement")

    async def install_slowly(self) -> bool:
        """Does a step of an installation."""
        node = self._node
        await trio.sleep(node.env.rng.uniform(*node.env.plan.disk_s) * node.disk.slow)
        if node.incarnation != self._incarnation:
            raise StoreError("the process is gone")
        if node.env.rng.random() < node.env.plan.install_kills:
            raise ProcessDied
        return node.disk.install_step()

    async def write_slowly(self, writes: Writes) -> None:
        """Makes a transaction that takes a while, as `Node` does."""
        node = self._node
        if node.incarnation != self._incarnation:
            raise StoreError("the process is gone")
        node.env.record("write", ("node", node.name), *node.parts(writes))
        node.disk.begin(writes)
        await trio.sleep(node.env.rng.uniform(*node.env.plan.disk_s) * node.disk.slow)
        if node.incarnation != self._incarnation:
            raise StoreError("the process is gone")
        node.disk.finish()
        node.env.record("written", ("node", node.name), *node.parts(writes))

    def write_now(self, writes: Writes) -> None:
        """Makes a transaction that takes no time."""
        node = self._node
        if node.incarnation != self._incarnation:
            raise StoreError("the process is gone")
        node.disk.begin(writes)
        node.disk.finish()
        node.env.record("written", ("node", node.name), *node.parts(writes))


class SlowWriter:
    """Replaces the writer thread with a task. In some incarnations the disk is fast, and most small writes run inline.
    A separate random source decides that."""

    def __init__(self, nursery: trio.Nursery, timed_store: TimedStore, rng: random.Random) -> None:
        self._nursery = nursery
        self._timed_store = timed_store
        self._rng = rng
        self._at_once = rng.choice([0.0, 0.5, 0.95])

    def write_at_once(self, writes: Writes) -> bool:
        if self._rng.random() >= self._at_once or not is_small(writes):
            return False
        self._timed_store.write_now(writes)
        return True

    def begin(self, writes: Writes, ended: Callable[[BaseException | None], None]) -> None:
        self._nursery.start_soon(self._write, writes, ended)

    async def _write(self, writes: Writes, ended: Callable[[BaseException | None], None]) -> None:
        error: Exception | None = None
        with trio.CancelScope(shield=True):  # because a thread can't be cancelled either
            try:
                await self._timed_store.write_slowly(writes)
            except Exception as failure:
                error = failure
        ended(error)


class SessionServer:
    """The node's side of client connections. The product's session serves each stream of bytes."""

    def __init__(self, node: TrioNode) -> None:
        self._node = node
        self._streams: dict[Connection, ByteStream] = {}

    @cached_property
    def host(self) -> StoredContext:
        """The context that all sessions share."""
        node = self._node
        authenticator, cluster = Authenticator(node.service, "", is_open=True), node.committed_log.cluster
        context = StoredContext(node.service, authenticator, node.name, cluster, Limits())
        context.registry.serves_all_accounts = True  # a simulated socket has no owner
        return context

    def deliver(self, connection: Connection, message: tuple[int, Any] | bytes) -> None:
        """Delivers bytes, or a message as bytes. The first ones begin a session."""
        node = self._node
        if not node.alive or node.scope.cancel_called:
            return
        stream = self._streams.get(connection)
        if stream is None:
            stream = self._streams[connection] = ByteStream(node, connection)
            if connection.speaks_http:
                node.web.take(stream)
            elif connection.speaks_mqtt:
                node.tasks.start_soon(node.serve_mqtt, stream)
            else:
                node.tasks.start_soon(lambda: serve_session(stream, self.host))
        if isinstance(message, bytes):
            stream.feed_bytes(message)
        else:
            stream.feed(*message)

    def peer_closed(self, connection: Connection) -> None:
        """Notes that the client sends no more."""
        stream = self._streams.pop(connection, None)
        if stream is not None:
            stream.feed_end()

    def break_all(self) -> None:
        """Ends all connections, because the process has died."""
        for connection in self._streams:
            connection.broken()
        self._streams.clear()

    def moved(self) -> None:
        """Does nothing, because the driver wakes the product's sessions."""

    def check_tickets(self) -> None:
        """Checks nothing. A client that gets no answer would not finish."""


class TrioNode(Node):
    """A node whose loop and sessions are tasks, as in the product."""

    sessions: SessionServer
    driver: Driver
    service: LogService
    mqtt: MqttServer
    scope: trio.CancelScope
    """Encloses all tasks that end when the process is told to stop."""
    supervise: Callable[[], Awaitable[None]] | None = None
    """Runs the node's other logs, in each of its processes."""

    def begin(self) -> None:
        timed_store = TimedStore(self)
        self.driver = Driver(
            core=self.core,
            store=timed_store,  # type: ignore[arg-type]
            writer=SlowWriter(
                self.env.trio.nursery,
                timed_store,
                random.Random(f"{self.env.plan.seed} {self.name} {self.incarnation}"),
            ),
            send=self._send,
            wall_ns=lambda: self.clock.wall_ns(self.env.scheduler.now),
            renew=self._renew,
        )
        self.loop = self.driver.loop
        carry_out = self.driver._carry_out

        def watched(ready: Ready) -> None:
            carry_out(ready)
            if not self.installing:
                self.invariants.check(self)

        self.driver._carry_out = watched  # type: ignore[method-assign]
        self.service = LogService(
            "main",
            driver=self.driver,
            store=self.store,
            environment=NodeEnvironment(
                self.env.address_of(self.name),
                self.name,
                client_of=self.env.address_of,
                connected=lambda name: name != self.name and self.network.links[self.name, name].up,
                thread_usage=lambda: ThreadUsage(0.0, None if self.incarnation % 2 else 0),  # in threads, or inline
            ),
        )
        self.index = self.service.index
        self.scope = trio.CancelScope()
        self.web, self.inside = HttpListener(), Host(self.network, f"web@{self.name}")
        self.env.trio.nursery.start_soon(self._live, self.incarnation)
        self.begin_scrub()

    async def _renew(self) -> LogCore:
        self.env.count("installation")
        return self.renewed()

    async def _live(self, incarnation: int) -> None:
        """Runs the loop and all sessions, until the node dies or is told to stop."""
        try:
            with self.scope:
                async with trio.open_nursery() as self.tasks:
                    host = self.sessions.host
                    for part in (host.notifier, host.hub, host.coordinator):
                        self.tasks.start_soon(part.run)
                    self.tasks.start_soon(self.service.run)
                    if self.env.plan.web:
                        self.inside.enter()
                        self.tasks.start_soon(serve_web, [self.web], host)
                    if self.env.plan.mqtt:
                        self.inside.enter()
                        self.mqtt = MqttServer(host, self.tasks, None)
                        self.tasks.start_soon(run_mqtt_duties, self.service)
                    if self.env.plan.expiry or self.env.plan.mqtt:
                        self.tasks.start_soon(RowExpiry(self.service.reader, self.service.proposer, RETAINED_AGES).run)
                    if self.supervise is not None:
                        self.tasks.start_soon(self.supervise)
                    await self.driver.run()
            if incarnation == self.incarnation:
                await self.driver.finish()
                self.die("stopped cleanly")
        except* Exception as group:
            if incarnation == self.incarnation:
                self._ended(group)

    async def serve_mqtt(self, stream: ByteStream) -> None:
        self.inside.enter()  # shared subscriptions connect to the leader
        await self.mqtt.serve(stream, ClientInfo(), is_open=True)

    def _ended(self, group: BaseExceptionGroup[BaseException]) -> None:
        """Checks the exception that ended a process. Only some are allowed."""
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        met_damage = self.disk.damaged or self.disk.just_repaired  # the driver lets its last write end first
        if isinstance(error, Violation):
            self.env.fail(error)
        elif isinstance(error, OSError):
            self.env.count("disk_error")
            self.die(f"the disk failed: {error}")
        elif isinstance(error, ProcessDied) or (isinstance(error, CorruptEntry) and met_damage):
            self.die(f"{type(error).__name__}: {error}")
        else:
            detail = f"{self.name} crashes: {type(error).__name__}: {error}"
            self.env.fail(Violation("no crash", detail, ("node", self.name)))

    def die(self, why: str, *, power: bool = False) -> None:
        if self.alive:
            super().die(why, power=power)
            self.inside.close()
            self.scope.cancel()

    def pause(self) -> None:
        """Does nothing, because all nodes share one event loop."""

    def stop_cleanly(self) -> None:
        if self.alive and not self.stopping:
            self.stopping = True
            self.tasks.start_soon(self._hand_over_and_stop)

    async def _hand_over_and_stop(self) -> None:
        """Ends a process as `node` does."""
        if self.env.plan.mqtt:
            with trio.move_on_after(self.env.plan.timing.election_timeout_s):
                await self.mqtt.stop()
        await leave(self.service.admin)
        self.scope.cancel()

    # ----------------------------------------------------------------------------------------------------- events
    def wake(self) -> None:
        self.driver.wake()

    def deliver(self, sender: str, message: PeerMessage) -> None:
        if not self.alive or self.driver._failure is None:  # otherwise it is about to end, and the message is lost
            super().deliver(sender, message)

    def take(self, sender: str, message: PeerMessage) -> None:
        self.driver.receive(sender, message)

    def heard(self) -> None:
        self.driver.heard()

    def take_link_change(self, peer: str, up: bool) -> None:
        self.driver.peer_link_changed(peer, up)

    def _send(self, to: str, message: PeerMessage) -> None:
        if not self.alive:
            return
        self.send_to_peer(to, message)
