"""The base class of applications that publish bursts of jobs for a consumer group."""

from __future__ import annotations

from contextlib import suppress

import trio

import lanyinglog
from lanyinglog.errors import LanyingError
from simulator.cluster.cluster import Cluster
from simulator.nemesis.faults import Nemesis
from simulator.workloads.application import Application


class JobPublisher(Application):
    """Publishes numbered jobs to one topic. A subclass decides when, and with which keys."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str, topic: str) -> None:
        super().__init__(cluster, nemesis, name)
        self._topic = topic
        self._made = 0
        self.is_idle = False

    def next_key(self) -> bytes | None:
        """The ordering key of the next job."""
        return None

    async def publish_burst(self, client: lanyinglog.Client, count: int) -> None:
        """Publishes ``count`` jobs at once, and waits until each is stored or has failed."""
        async with trio.open_nursery() as burst:
            for _ in range(count):
                burst.start_soon(self._publish, client)

    async def _publish(self, client: lanyinglog.Client) -> None:
        self._made += 1
        name = f"{self.name}/{self._made}"
        self.sent(name, self._topic, name.encode())
        with suppress(LanyingError):
            await client.publish(self._topic, name.encode(), key=self.next_key())
