"""A node with a worker's session."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from typing import Any

import trio
from msgspec import structs
from session.harness import FIRST, Client, Sessions, fill, open_sessions

from lanyinglog.format.batch import encode_batch
from lanyinglog.format.lineage import Era
from lanyinglog.format.ranges import RangeSet
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.groups import AckKind, AckRange, Begin, Deliver, Settle, Work, Working
from lanyinglog.wire.requests import Ping
from support.encoded_runs import OutgoingMessage, encode_run
from support.memory_service import MemoryLease, MemoryLogService

TIMEOUT_S, HEARTBEAT_MS, REQUEST = 20, 600, 5
_numbers = count(1)


class Worker:
    """Records what it is sent, and pings unless it ``is_frozen``."""

    def __init__(self, client: Client, work: Work) -> None:
        self.client, self.work = client, work
        self.is_frozen = False
        self.received: list[WireMessage] = []
        self._sending = trio.Lock()

    async def _send(self, message: WireMessage, request: int) -> None:
        async with self._sending:  # a ping may be due at the same moment
            await self.client.send(message, request)

    async def listen(self) -> None:
        with trio.CancelScope() as self.scope:
            while True:
                with trio.move_on_after(HEARTBEAT_MS / 1_000):
                    while True:
                        self.received.append((await self.client.receive()).message)
                if not self.is_frozen:
                    await self._send(Ping(), 9)

    def of(self, kind: type[Any]) -> list[Any]:
        return [one for one in self.received if isinstance(one, kind)]

    @property
    def handed(self) -> list[int]:
        runs = [run for hand in self.of(Deliver) for run in hand.runs]
        return [seq for run in runs for start, stop in run.ranges for seq in range(start, stop)]

    async def begin(self, *seqs: int) -> None:
        await self._send(Begin(RangeSet.of_numbers(seqs)), REQUEST)

    async def ack(self, *seqs: int) -> None:
        endings = tuple(AckRange(AckKind.ACK, seq, seq + 1) for seq in seqs)
        await self._send(Settle(next(_numbers), endings), REQUEST)

    async def die(self) -> None:
        self.scope.cancel()
        await self.client.stream.aclose()


class Scene:
    """A leader with the group ``g``, whose messages are dead letters after one counted attempt."""

    def __init__(self, at: Sessions, service: MemoryLogService, mode: str) -> None:
        self.at, self.service = at, service
        self.options = {"filters": ["a"], "mode": mode, "ack_timeout_s": TIMEOUT_S, "max_deliver": 1}

    async def join(self, *, heartbeat_ms: int | None = HEARTBEAT_MS, work: Work | None = None) -> Worker:
        member = f"w{next(_numbers)}"
        work = work or Work("g", member, self.options, FIRST, 100, 1 << 20, heartbeat_ms=heartbeat_ms)
        worker = Worker(await self.at.client(), work)
        await worker.client.send(work, REQUEST)
        self.at.nursery.start_soon(worker.listen)
        await trio.sleep(0.2)
        return worker

    async def rejoin(self, worker: Worker, **changes: Any) -> Worker:
        [working] = worker.of(Working)
        await worker.die()
        return await self.join(
            work=structs.replace(worker.work, **{"era": working.era, "number": working.number, **changes})
        )

    async def publish(self, *keys: bytes) -> None:
        run = encode_run("a", [OutgoingMessage(b"x", key) for key in keys])
        fill(self.service, [encode_batch(next(_numbers).to_bytes(16), 1, [run])])
        await trio.sleep(0.2)

    async def do(self, verb: str = "group_info") -> dict[str, Any]:
        return await (await self.at.client()).do(verb, group="g")


@asynccontextmanager
async def scene(mode: str = "shared") -> AsyncIterator[Scene]:
    service = MemoryLogService()
    service.led, service.lineage = MemoryLease(), (Era(1, 1),)
    async with open_sessions(service) as at, trio.open_nursery() as tasks:
        tasks.start_soon(at.context.coordinator.run)
        at.nursery = tasks
        await trio.sleep(4)  # nobody has claims from before this leader
        yield Scene(at, service, mode)
        tasks.cancel_scope.cancel()
