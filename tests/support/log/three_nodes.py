"""Three drivers that replicate one log."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio
from log.writers import InlineWriter
from simulator.memory_store import MemoryDisk, MemoryStore

from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.results import Stored
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.machine.members import Members
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.messages import PeerMessage
from support.encoded_runs import encode_columns

NAMES = ("n1", "n2", "n3")
TIMING = ElectionTiming(election_timeout_s=1.0, heartbeat_s=0.05)


def log_of(
    name: str, *, send: Callable[[str, PeerMessage], None], newcomer: bool = False
) -> tuple[Driver, LogService, InlineWriter]:
    """One of three nodes. The first of `NAMES` is the first to ask for an election."""
    store = MemoryStore(MemoryDisk())
    writer = InlineWriter(store)
    share = NAMES.index(name) / 2
    core = LogCore(
        node=name,
        members=Members.of({one: f"{one}:1" for one in NAMES}),
        store=store,
        timing=TIMING,
        uniform=lambda low, high: low + (high - low) * share,
        now=trio.current_time(),
        newcomer=newcomer,
        hooks=CoreHooks(),
    )
    loop = Driver(core=core, store=store, send=send, writer=writer)
    log = LogService(
        "main",
        driver=loop,
        store=store,
        environment=NodeEnvironment("x:1", "x:2", connected=lambda name: True),
    )
    return loop, log, writer


class ThreeNodes:
    """The loops of three nodes, whose messages pass through memory. Those of ``mute`` nodes, to ``deaf`` nodes, and of
    kinds that are ``lost`` do not arrive."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.mute: set[str] = set()
        self.deaf: set[str] = set()
        self.lost: tuple[type[PeerMessage], ...] = ()
        self.writers: dict[str, InlineWriter] = {}
        self.loops: dict[str, Driver] = {}
        self.logs: dict[str, LogService] = {}
        for name in NAMES:
            outbox, inbox = trio.open_memory_channel[tuple[str, str, PeerMessage]](10_000)
            self.loops[name], self.logs[name], self.writers[name] = log_of(
                name, send=lambda to, message, sender=name, way=outbox: way.send_nowait((sender, to, message))
            )
            nursery.start_soon(self._carry, inbox)
            nursery.start_soon(self.loops[name].run)

    async def _carry(self, inbox: trio.MemoryReceiveChannel[tuple[str, str, PeerMessage]]) -> None:
        async for sender, to, message in inbox:
            if sender not in self.mute and to not in self.deaf and not isinstance(message, self.lost):
                self.loops[to].receive(sender, message)
                self.loops[to].heard()

    async def until_led_by(self, name: str) -> None:
        while self.loops[name].core.replica.engine.leader != name or not self.loops[name].core.replica.leads:
            await self.loops[name].wait_turn()

    def submit(self, name: str) -> Ticket:
        batch = encode_batch(os.urandom(16), 1, [encode_columns("t", [b"x"])])
        return self.logs[name].proposer.submit(parse_batch(batch), received=trio.current_time())

    async def publish(self, name: str) -> Stored:
        return await self.submit(name).wait()


@asynccontextmanager
async def cluster(*, mute: set[str]) -> AsyncIterator[ThreeNodes]:
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nodes = ThreeNodes(nursery)
            nodes.mute = mute
            await nodes.until_led_by("n1")
            yield nodes
            nursery.cancel_scope.cancel()
