"""Real workers and a node's real sessions, joined by links in memory. With `autojump_clock`, jobs take no real time."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager, suppress
from unittest.mock import patch

import anyio
import trio
from anyio.abc import ByteStream
from session.harness import open_sessions

import lanyinglog
from lanyinglog.client.consumer.inflight import InflightJobs
from lanyinglog.client.network import connection
from lanyinglog.format.lineage import Era
from support.memory_service import MemoryLease, MemoryLogService

TOPIC = GROUP = "jobs"


class _Link(ByteStream):
    """The client's end of ``stream``. The whole round trip is spent on the way to the client."""

    def __init__(self, stream, round_trip_s):
        self._stream = stream
        self._round_trip_s = round_trip_s
        self._sent, self._on_the_way = trio.open_memory_channel(math.inf)
        self._next = None

    async def carry(self):
        with self._sent, suppress(trio.ClosedResourceError, trio.BrokenResourceError):
            async for chunk in self._stream:
                self._sent.send_nowait((trio.current_time() + self._round_trip_s, bytes(chunk)))

    async def receive(self, max_bytes=65_536):
        try:
            self._next = self._next or await self._on_the_way.receive()
        except trio.EndOfChannel:
            raise anyio.EndOfStream from None
        arrives_at, chunk = self._next
        await trio.sleep_until(arrives_at)
        self._next = None
        return chunk

    async def send(self, item):
        try:
            await self._stream.send_all(item)
        except (trio.ClosedResourceError, trio.BrokenResourceError):
            raise anyio.BrokenResourceError from None

    async def send_eof(self):
        raise NotImplementedError

    async def aclose(self):
        await trio.aclose_forcefully(self._stream)


class VirtualNode:
    def __init__(self, service, sessions, round_trip_s):
        self.client = None
        self.published = 0
        self.received = 0
        """How many messages all workers have been sent."""
        self.started = []
        """The jobs, in the order in which they started."""
        self.started_at = {}
        self._service = service
        self._sessions = sessions
        self._round_trip_s = round_trip_s
        self._job_started = trio.lowlevel.ParkingLot()

    async def open_stream(self, *_):
        link = _Link(self._sessions.connect().stream, self._round_trip_s)
        self._sessions.nursery.start_soon(link.carry)
        return link

    async def publish(self, keys, payload=b"x"):
        for first in range(0, len(keys), 50):
            await self.client.publish_batch([(TOPIC, payload, key) for key in keys[first : first + 50]])
        self.published += len(keys)

    @property
    def group(self):
        """The replicated state of the group."""
        return self._service.group_table[GROUP]

    def elect(self):
        """Begins a new term, in which the node knows only what was committed."""
        self._service.led.lasts = False
        self._service.led = MemoryLease()

    async def wait_started(self, count):
        while len(self.started_at) < count:
            await self._job_started.park()

    @asynccontextmanager
    async def working(self, seconds_of, *, slots=(1,), mode="shared"):
        """Runs a worker for each of ``slots``, in which a job takes ``seconds_of(job)``."""

        async def handle(job):
            self.started.append(job)
            self.started_at[job.seq] = trio.current_time()
            self._job_started.unpark_all()
            await trio.sleep(seconds_of(job))

        async def work(concurrency):
            async with self.client.work(GROUP, TOPIC, mode=mode) as jobs:
                await jobs.run(handle, concurrency=concurrency)

        async with trio.open_nursery() as workers:
            for concurrency in slots:
                workers.start_soon(work, concurrency)
            yield
            workers.cancel_scope.cancel()

    async def drain(self, seconds_of, **options):
        """Returns the seconds from the start of the first job to that of the last."""
        async with self.working(seconds_of, **options):
            await self.wait_started(self.published)
        return max(self.started_at.values()) - min(self.started_at.values())


@asynccontextmanager
async def virtual_node(round_trip_s=0.001, *, time_limit_s=1_000):
    service = MemoryLogService()
    service.led, service.lineage = MemoryLease(), (Era(1, 1),)
    delivered = InflightJobs.delivered

    def counted(inflight, delivery, now):
        node.received += sum(run.messages for run in delivery.runs)
        delivered(inflight, delivery, now)

    async with open_sessions(service) as sessions:
        sessions.nursery.start_soon(sessions.context.coordinator.run)
        node = VirtualNode(service, sessions, round_trip_s)
        with (
            patch.object(connection, "_open_stream", node.open_stream),
            patch.object(InflightJobs, "delivered", counted),
            trio.fail_after(time_limit_s),
        ):
            async with lanyinglog.connect("127.0.0.1:1") as node.client:
                yield node
