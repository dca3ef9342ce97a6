"""An edge: the product's remote log, authenticator and sessions, on trio. Only its sockets are replaced.

In half of its incarnations it has two processes: a parent that relays the feed, and a child that serves. Each can be
paused as by SIGSTOP, so that none of its tasks runs, while its deadlines pass and its sockets fill.
"""

from __future__ import annotations

import math
import random
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import anyio
import trio
import trio.testing

from lanyinglog.access.authenticator import Authenticator, WhenCutOff
from lanyinglog.limits import Limits
from lanyinglog.net import dialler
from lanyinglog.net.address import CLIENT_PORT, Address
from lanyinglog.remote import feed_client
from lanyinglog.remote import relay as relay_module
from lanyinglog.remote.log import RemoteLog
from lanyinglog.remote.node_link import PeerCredentials
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.remote.relay import FeedRelay
from lanyinglog.session.context import RemoteContext
from lanyinglog.session.requests import serve_session
from lanyinglog.wire.replies import Push, Welcome
from lanyinglog.wire.requests import DEFAULT_LOG, Hello, Subscribe
from simulator.checkers.edges import EdgeChecker, EdgeRecord
from simulator.cluster.byte_streams import ByteStream
from simulator.cluster.node import Node
from simulator.cluster.trio_node import TrioNode
from simulator.environment import Environment
from simulator.history import Violation
from simulator.virtual_io.network import Connection, Network
from simulator.virtual_io.tcp import Host, TcpStream, current_host, host_of

RING_BYTES = (0, 5_000, 64 << 20)
"""With the smaller ones, most history comes from a node."""
AUDIT_S = 0.2


class Process(Host):
    """One process of ``edge``, in one incarnation."""

    def __init__(self, edge: Edge) -> None:
        super().__init__(edge.network, edge.name)
        self.edge = edge
        self.is_paused = False
        self.held: list[trio.lowlevel.Task] = []
        self.is_dead = False

    def resume(self) -> None:
        held, self.held, self.is_paused = self.held, [], False
        self.edge.env.trio.release(held)


def _hold(task: trio.lowlevel.Task) -> bool:
    process = host_of(task)
    if isinstance(process, Process) and process.is_paused:
        process.held.append(task)
        return True
    return False


class _NodeStream(TcpStream, trio.abc.Stream):  # type: ignore[misc]
    """A connection from an edge to a node, as a trio stream. It notes each round trip."""

    def __init__(self, process: Process, node: TrioNode) -> None:
        super().__init__(process, node.name)
        self._record, self._node = process.edge.record, node
        self._sent_at = -math.inf

    def _on_message(self, data: bytes) -> None:
        super()._on_message(data)
        now = self._node.env.scheduler.now
        led_at = now - self._node.service.reader.silent_s
        self._record.contact_at = max(self._record.contact_at, min(self._sent_at, led_at))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        try:
            return await self.receive()
        except anyio.EndOfStream:
            return b""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        try:
            await self.send(bytes(data))
        except anyio.BrokenResourceError as error:
            raise trio.BrokenResourceError from error
        self._sent_at = self._node.env.scheduler.now

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()


class _ClientStream(ByteStream):
    """A client's connection at an edge. It checks what the session sends, and the producer its acknowledgements."""

    def __init__(self, edge: Edge, connection: Connection) -> None:
        super().__init__(edge, connection)  # type: ignore[arg-type]
        self._edge, self._incarnation = edge, edge.incarnation
        self._token: str | None = None
        self._asked_at = 0  # the edge's entry at the hello or the subscribe, because replies can wait to be sent

    def feed(self, request: int, message: Any) -> None:
        if isinstance(message, Hello):
            self._token = message.token
        if isinstance(message, Hello | Subscribe):
            self._asked_at = self._edge.record.reached[-1][1]
        super().feed(request, message)

    def _check(self, request: int, message: Any) -> None:
        edge = self._edge
        if edge.incarnation != self._incarnation:
            return
        edge.note_position()
        edge.env.record("send", ("node", edge.name), ("client", self._connection.client), _brief(message))
        if isinstance(message, Welcome):
            edge.checker.check_welcome(edge.record, self._token, self._asked_at)
        elif isinstance(message, Push):
            edge.checker.check_push(edge.record, self._token, message, self._asked_at)


def _brief(message: Any) -> str:
    if isinstance(message, Push):
        return f"push {message.prev + 1} to {message.through}"
    return str(message.NAME if isinstance(message, Welcome) else message)


class Edge:
    """An edge that can be killed, paused and restarted. It is its own `virtual_io.network.Sessions`."""

    def __init__(self, name: str, network: Network, nodes: Mapping[str, Node], checker: EdgeChecker) -> None:
        self.name, self.network, self.nodes, self.checker = name, network, nodes, checker
        self.env = network.env
        self.incarnation = 0
        self.alive = False
        """Whether it listens, which it does from its first state on."""
        self.processes: list[Process] = []
        """The one that serves comes last. Empty while it is down."""
        self.record = EdgeRecord(name)
        self.relay: FeedRelay | None = None
        self.reader: RemoteReader
        self._context: RemoteContext
        self._tasks: trio.Nursery
        self._scope = trio.CancelScope()
        self._streams: dict[Connection, _ClientStream] = {}
        self._old_eras: dict[int, int] = {}  # the newest era of each log before a restore -> the number of that log

    @property
    def is_current(self) -> bool:
        """Whether it serves, and has all committed messages."""
        if not self.alive or self.reader.cut_off or self._history != self._committed.history:
            return False
        return self.reader.last_seq == len(self._committed.messages)

    @property
    def is_of_another_cluster(self) -> bool:
        """Whether it has followed a cluster of another name, so that an operator has to restart it."""
        readers = [self.reader, *([] if self.relay is None else [self.relay.main])] if self.processes else []
        return any(one.cluster not in ("", self._committed.cluster) for one in readers)

    @property
    def _committed(self) -> Any:
        return next(iter(self.nodes.values())).committed_log

    @property
    def _history(self) -> int:
        return int(self._old_eras.get(self.reader.lineage[-1].id, self._committed.history))

    # -------------------------------------------------------------------------------------------------------- lifecycle
    def start(self) -> None:
        if self.processes:
            return
        env = self.env
        env.trio.hold_tasks(_hold)
        self.incarnation += 1
        self.record = EdgeRecord(self.name, running_since=env.scheduler.now)
        self.processes = [Process(self) for _ in range(env.rng.choice((1, 2)))]
        known = env.rng.sample(env.node_names, env.rng.randint(1, len(env.node_names)))
        servers, credentials = [Address(name, CLIENT_PORT) for name in known], PeerCredentials(name=self.name)
        self.relay = FeedRelay(lambda: servers, credentials) if len(self.processes) > 1 else None
        self.reader = RemoteReader(
            DEFAULT_LOG,
            lambda: servers,
            credentials,
            relay=None if self.relay is None else Path(self.name),
            ring_bytes_max=env.rng.choice(RING_BYTES),
        )
        self._scope = trio.CancelScope()
        env.record("start", ("node", self.name), f"{len(self.processes)} processes")
        env.trio.nursery.start_soon(self._live, self._scope, self.processes, self.relay, self.reader)
        env.scheduler.after(AUDIT_S, self._audit, self.incarnation)

    async def _live(
        self, scope: trio.CancelScope, processes: list[Process], relay: FeedRelay | None, reader: RemoteReader
    ) -> None:
        try:
            with scope:
                async with trio.open_nursery() as self._tasks:
                    if relay is not None:
                        self._tasks.start_soon(_run_in, processes[0], relay.main.run)
                    self._tasks.start_soon(_run_in, processes[-1], partial(self._serve, RemoteLog(reader, Limits())))
        except* Exception as group:
            error: BaseException = group
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            detail = f"{self.name} crashes: {type(error).__name__}: {error}"
            self.env.fail(Violation("no crash", detail, ("node", self.name)))

    async def _serve(self, main: RemoteLog) -> None:
        """Does what `edge.process.EdgeProcess` does."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(main.run)
            await main.reader.wait_state()
            cluster = main.reader.cluster
            authenticator = Authenticator(main, cluster, when_cut_off=WhenCutOff.DISCONNECT)
            self._context = context = RemoteContext(main, authenticator, self.name, cluster, Limits(), is_edge=True)
            main.proposer.connect()
            nursery.start_soon(authenticator.run)
            nursery.start_soon(context.run_log)
            self.alive = True
            while True:
                self.note_position()
                await main.reader.wait_changed()

    def open_relay(self) -> trio.abc.Stream:
        """A new connection from the child to the parent."""
        assert self.relay is not None
        near, far = trio.testing.memory_stream_pair()
        self._tasks.start_soon(_run_in, self.processes[0], partial(self._serve_child, self.relay, far))
        return near

    @staticmethod
    async def _serve_child(relay: FeedRelay, stream: Any) -> None:
        async with stream:
            await relay._serve(stream)

    def die(self, why: str) -> None:
        """Kills its processes. The kernel closes their connections."""
        if not self.processes:
            return
        self.env.record("stop", ("node", self.name), why)
        self.incarnation += 1
        self.alive = False
        for connection in self._streams:
            connection.broken()
        self._streams.clear()
        processes, self.processes = self.processes, []
        for process in processes:
            process.is_dead = True
            process.close()
            process.resume()
        self._scope.cancel()

    def resume(self) -> None:
        """SIGCONT."""
        for process in self.processes:
            if process.is_paused:
                process.resume()
                self.record.running_since = self.env.scheduler.now

    def before_restore(self, *, quiet_s: float) -> None:
        """Breaks the connections that may still carry something of the old log, which the checkers are about to
        forget. The nodes have been down for ``quiet_s``."""
        for node in self.nodes.values():
            if hasattr(node, "loop"):
                self._old_eras |= dict.fromkeys((era.id for era in node.core.applier.machine.lineage), 0)
        was_running = self._is_running and self.record.running_since <= self.env.scheduler.now - quiet_s
        for connection in [one for one in self._streams if one.is_stalled or not was_running]:
            connection.broken()
            self.peer_closed(connection)

    # --------------------------------------------------------------------------------------------------------- checks
    @property
    def _is_running(self) -> bool:
        return self.alive and not self.processes[-1].is_paused

    def note_position(self) -> None:
        try:
            reader = self.reader
            self.checker.note_position(
                self.record, history=self._history, applied=reader.applied, last_seq=reader.last_seq
            )
        except Violation as violation:
            self.env.fail(violation)

    def _audit(self, incarnation: int) -> None:
        if incarnation == self.incarnation:
            if self._is_running:
                self.checker.check_subscriptions(self.record, len(self._context.notifier.cursors()))
            self.env.scheduler.after(AUDIT_S, self._audit, incarnation)

    # -------------------------------------------------------------------------------------------------------- clients
    @property
    def sessions(self) -> Edge:
        return self

    def deliver(self, connection: Connection, message: tuple[int, Any] | bytes) -> None:
        if not self.alive:
            return
        if (stream := self._streams.get(connection)) is None:
            stream = self._streams[connection] = _ClientStream(self, connection)
            self._tasks.start_soon(_run_in, self.processes[-1], partial(serve_session, stream, self._context))
        if isinstance(message, bytes):
            stream.feed_bytes(message)
        else:
            stream.feed(*message)

    def peer_closed(self, connection: Connection) -> None:
        if (stream := self._streams.pop(connection, None)) is not None:
            stream.feed_end()


async def _run_in(process: Process, run: Callable[[], Awaitable[object]]) -> None:
    process.enter()
    await trio.lowlevel.checkpoint()  # here it waits if the process is paused
    await run()


def replacements(env: Environment) -> list[tuple[object, str, object]]:
    """Gives edges the simulator's connections and randomness."""

    async def current_process() -> Process:
        await trio.lowlevel.checkpoint()
        process = current_host()
        assert isinstance(process, Process)
        if process.is_dead:
            raise ConnectionRefusedError
        return process

    async def open_tcp_stream(host: str, port: int) -> _NodeStream:
        process = await current_process()
        node = process.edge.nodes[host]
        assert isinstance(node, TrioNode)
        return process.adopt(_NodeStream(process, node))

    async def open_unix_socket(path: str) -> trio.abc.Stream:
        return (await current_process()).edge.open_relay()

    rng = random.Random(f"{env.plan.seed} feeds")
    return [
        (dialler, "is_name", lambda host: False),
        (trio, "open_tcp_stream", open_tcp_stream),
        (trio, "open_unix_socket", open_unix_socket),
        (feed_client, "random", SimpleNamespace(shuffle=rng.shuffle)),
        (relay_module, "RELAY_RING_BYTES_MAX", rng.choice(RING_BYTES)),
    ]
