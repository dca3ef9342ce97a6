"""A cluster of real logs in one process, on memory stores and in virtual time. Use it with ``autojump_clock``.

Peer messages travel as frames, and take a millisecond. A test can kill, restart and pause nodes, and drop messages.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from unittest import mock

import trio
from log.writers import InlineWriter
from simulator.memory_store import MemoryDisk, MemoryStore

from lanyinglog.format.batch import Message, decode_run
from lanyinglog.log.conditions.reads import read_for_conditions
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.log.tables.expiry import RowExpiry
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.members import Members
from lanyinglog.mqtt.leader.duties import run_mqtt_duties
from lanyinglog.mqtt.leader.retained_expiry import RETAINED_AGES
from lanyinglog.node.drill import DrillMark
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.messages import PeerMessage, from_parts, to_parts
from lanyinglog.store.stored_log import StoredLog

TIMING = ElectionTiming(heartbeat_s=0.25, election_timeout_s=1.0)
LINK_S = 0.001
WITHIN_S = 60


class LogNode:
    """One node. Its ``service`` is new after each start."""

    def __init__(self, cluster: LogCluster, name: str) -> None:
        self.cluster, self.name = cluster, name
        self.disk = MemoryDisk()
        self.is_alive = False
        self.has_space = True
        self.wall_error_s = 0.0
        self.level = FeatureLevel.KNOWN
        """The version that its peers see."""
        self._random = random.Random(name)

    @property
    def core(self) -> LogCore:
        return self.driver.core

    @property
    def leads(self) -> bool:
        return self.is_alive and self.core.replica.leads

    def open_store(self) -> StoredLog:
        store = MemoryStore(self.disk)
        store.has_capacity = lambda: self.has_space
        return store

    def start(self) -> None:
        self.store = self.open_store()
        self.writer = InlineWriter(self.store)
        self._hooks = CoreHooks(version_of=lambda peer: self.cluster.nodes[peer].level)
        self.driver = Driver(
            core=self._make_core(),
            store=self.store,
            send=partial(self.cluster.send, self),
            wall_ns=lambda: self.cluster.wall_ns() + round(self.wall_error_s * 1e9),
            renew=self._renew,
            writer=self.writer,
        )
        environment = NodeEnvironment(self.name, self.name, client_of=lambda name: name, connected=lambda name: True)
        self.service = LogService("main", driver=self.driver, store=self.store, environment=environment)
        self._hooks.is_drill = DrillMark(self.driver, self.service.reader).is_drill
        self.is_alive, self._scope = True, trio.CancelScope()
        self.cluster.nursery.start_soon(self._run, self._scope, self.driver, self.service)
        for other in self.cluster.alive:
            if other is not self:
                self.driver.peer_link_changed(other.name, True)
                other.driver.peer_link_changed(self.name, True)

    async def _renew(self) -> LogCore:
        return self._make_core()

    def _make_core(self) -> LogCore:
        return LogCore(
            node=self.name,
            members=Members.of({name: f"{name}:1" for name in self.cluster.nodes}),
            store=self.store,
            timing=self.cluster.timing,
            uniform=self._random.uniform,
            now=trio.current_time(),
            checkpoint_entries=16,
            hooks=self._hooks,
        )

    async def _run(self, scope: trio.CancelScope, driver: Driver, service: LogService) -> None:
        with scope:
            async with trio.open_nursery() as tasks:
                tasks.start_soon(driver.run)
                tasks.start_soon(run_mqtt_duties, service)
                tasks.start_soon(RowExpiry(service.reader, service.proposer, RETAINED_AGES).run)
                tasks.start_soon(read_for_conditions, driver, service.reader)
                if self.cluster.serve is not None:
                    tasks.start_soon(self.cluster.serve, self)

    def kill(self) -> None:
        """Nothing more is sent, and what is written later does not reach the disk of the next start."""
        self.is_alive, self.disk = False, self.disk.copy()
        self.driver._send = lambda to, message: None
        self._scope.cancel()
        self.writer.resume()
        for other in self.cluster.alive:
            other.driver.peer_link_changed(self.name, False)

    async def messages(self, *filters: str) -> list[Message]:
        """All that the node has of ``filters``."""
        reader, found = self.service.reader, []
        after = reader.first_seq - 1
        while after < reader.last_seq:
            page = await reader.read(after=after, filters=filters or [">"], messages_max=1_000, bytes_max=1 << 20)
            for item in page.items:
                found += decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp)
            after = page.through
        return found


class LogCluster:
    """``serve(node)`` runs in each process of a node. ``drops(sender, receiver, message)`` loses messages."""

    def __init__(
        self,
        nursery: trio.Nursery,
        size: int,
        timing: ElectionTiming,
        serve: Callable[[LogNode], Awaitable[None]] | None,
        new_node: Callable[[LogCluster, str], LogNode] = LogNode,
    ) -> None:
        self.nursery, self.timing, self.serve = nursery, timing, serve
        self.nodes = {f"n{n}": new_node(self, f"n{n}") for n in range(1, size + 1)}
        self.drops: Callable[[LogNode, LogNode, PeerMessage], bool] = lambda sender, receiver, message: False
        self.link_s = LINK_S
        self.wall_offset_s = 1_700_000_000.0
        self._links: dict[tuple[str, str], trio.MemorySendChannel] = {}

    def wall_ns(self) -> int:
        return int((self.wall_offset_s + trio.current_time()) * 1e9)

    @property
    def alive(self) -> list[LogNode]:
        return [node for node in self.nodes.values() if node.is_alive]

    @property
    def leader(self) -> LogNode:
        return max((node for node in self.alive if node.leads), key=lambda node: node.core.replica.engine.term)

    @property
    def followers(self) -> list[LogNode]:
        return [node for node in self.alive if node is not self.leader]

    def isolate(self, node: LogNode | None) -> None:
        """Cuts ``node`` off from the others, and heals all else."""
        self.drops = lambda sender, receiver, message: node in (sender, receiver)

    def send(self, sender: LogNode, to: str, message: PeerMessage) -> None:
        receiver = self.nodes[to]
        if receiver.is_alive and not self.drops(sender, receiver, message):
            if (sender.name, to) not in self._links:
                self._links[sender.name, to], arrivals = trio.open_memory_channel(100_000)
                self.nursery.start_soon(self._carry, sender.name, arrivals)
            arrives_at = trio.current_time() + self.link_s
            self._links[sender.name, to].send_nowait((arrives_at, receiver.driver, to_parts(message)))

    async def _carry(self, sender: str, arrivals: trio.MemoryReceiveChannel) -> None:
        async for at, driver, (kind, header, body) in arrivals:
            await trio.sleep_until(at)
            driver.receive(sender, from_parts(kind, header, b"".join(body)))
            driver.heard()

    async def until(self, condition: Callable[[], object], *, within_s: float = WITHIN_S) -> None:
        pause_s = LINK_S / 2
        with trio.fail_after(within_s):
            while not condition():
                await trio.sleep(pause_s)
                pause_s = min(1.3 * pause_s, 0.1)

    async def settled(self) -> None:
        """Waits until the living nodes have one leader, and have applied all of its log."""

        def is_settled() -> bool:
            if sum(node.leads for node in self.alive) != 1:
                return False
            last = self.leader.core.replica.journal.last_index
            return all(
                node.core.applier.machine.applied == last and node.core.applier.machine.lineage for node in self.alive
            )

        await self.until(is_settled)


@asynccontextmanager
async def log_cluster(
    size: int = 3,
    *,
    timing: ElectionTiming = TIMING,
    serve: Callable[[LogNode], Awaitable[None]] | None = None,
    new_node: Callable[[LogCluster, str], LogNode] = LogNode,
) -> AsyncIterator[LogCluster]:
    """A running cluster that has a leader."""

    async def without_thread(call, *arguments, **_):  # virtual time would run on while a thread works
        await trio.lowlevel.checkpoint()
        return call(*arguments)

    with mock.patch.object(trio.to_thread, "run_sync", without_thread):
        async with trio.open_nursery() as nursery:
            cluster = LogCluster(nursery, size, timing, serve, new_node)
            for node in cluster.nodes.values():
                node.start()
            await cluster.settled()
            try:
                yield cluster
            finally:
                for node in cluster.alive:
                    node.kill()
            nursery.cancel_scope.cancel()
