"""Three nodes and an edge with mutual TLS, tokens and default limits, and the messages that are stored in them."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count, groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

import trio

import lanyinglog.sync
from benchmarks.processes import READY_S_MAX, ProcessGroup
from benchmarks.shapes.cases import Shape
from benchmarks.system import TOPIC
from benchmarks.systems.lanyinglog import TlsCluster
from lanyinglog.access import tokens
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Publish

BATCH_MESSAGES, BATCH_BYTES = 1_000, 900_000
MESSAGE_OVERHEAD = 100
"""About the bytes of a message's topic, key and headers."""
DISPLACING_BATCHES = 80
"""They have more bytes than an edge or a node keeps in memory."""
PURGES_AT_ONCE = 32

KeyedMessage = tuple[str, bytes, bytes, dict[str, str]]


class Ports(NamedTuple):
    client: int
    web: int
    mqtt: int


@dataclass(frozen=True, slots=True)
class Messages:
    """The messages of one ``shape``. Their topics begin with ``prefix``, which no other messages have."""

    shape: Shape
    prefix: str

    @property
    def filters(self) -> list[str]:
        return [f"{self.prefix}.f{number}.*" for number in range(self.shape.filters)]

    def matching(self, count: int) -> Iterator[KeyedMessage]:
        shape, payload = self.shape, b"x" * self.shape.size
        for number in range(count):
            topic = number // shape.run * 7_919 % shape.topics  # a prime, so that no index gets them sorted
            headers = {"source": "till-7", "request": f"{number:016x}"}
            yield f"{self.prefix}.f{topic % shape.filters}.t{topic}", payload, b"k%d" % (number % shape.keys), headers

    def mixed(self, matching: int) -> Iterator[KeyedMessage]:
        """Each of the ``matching`` messages, followed by those of other topics."""
        others = count()
        for message in self.matching(matching):
            yield message
            for number in islice(others, self.shape.other_messages):
                yield f"{self.prefix}.other.t{number % self.shape.other_topics}", *message[1:]

    @property
    def batch_messages(self) -> int:
        fitting = BATCH_BYTES // (self.shape.size + MESSAGE_OVERHEAD)
        return max(1, min(fitting, max(BATCH_MESSAGES, self.shape.run)))


class ShapeCluster(TlsCluster):
    """``places`` has the ports of the leader and of the edge."""

    def __init__(self, group: ProcessGroup, source: Path | None = None) -> None:
        super().__init__(group)
        self.source = source or self.source
        self._mqtt = {name: group.reserve_port() for name in self.nodes}
        self._private_key, self._tokens = "", list[str]()
        self._purges = 0
        self.places: dict[str, Ports] = {}

    def start(self, name: str, *more: str) -> None:
        super().start(name, f"--mqtt-listen=127.0.0.1:{self._mqtt[name]}", *more)

    def start_all(self) -> None:
        super().start_all()
        leader = self.leader()
        web = self.group.reserve_port()
        mqtt = self.group.reserve_port()
        listens = f"--web-listen=127.0.0.1:{web}", f"--mqtt-listen=127.0.0.1:{mqtt}"
        self.places["node"] = Ports(self._clients[leader], self._web[leader], self._mqtt[leader])
        with self.client() as client:
            self._private_key, public = tokens.new_key()
            rights = {name: [">"] for name in ("publish", "subscribe", "groups", "table_read")}
            client.ask("key_set", key=TOPIC, public=public, **rights)
        self.places["edge"] = Ports(self.start_edge("edge", *self.tls_options, *listens), web, mqtt)
        self.group.wait(lambda: "edge_ready" in self.group.log_tail("edge"), what="the edge")

    def client(self, ports: Ports | None = None) -> lanyinglog.sync.Client:
        servers = self.servers if ports is None else f"127.0.0.1:{ports.client}"
        return lanyinglog.sync.connect(servers, tls=self.tls, timeout=READY_S_MAX)

    def tokens(self, users: int) -> Sequence[str]:
        self._tokens += [self.token(f"user{number}") for number in range(len(self._tokens), users)]
        return self._tokens[:users]

    def token(self, user: str) -> str:
        return tokens.sign(self._private_key, key=TOPIC, cluster=TOPIC, user=user, life_s=43_200)

    def store(self, messages: Messages, matching: int) -> range:
        """Returns the seqs. Runs are as long as the shape says, where a client would join those of one topic."""
        return trio.run(self._store, messages, matching)

    async def _store(self, messages: Messages, matching: int) -> range:
        mixed, producer, run = messages.mixed(matching), os.urandom(16), messages.shape.run
        async with self._connect(READY_S_MAX) as client:
            first_seq = await client.newest_seq() + 1
            for number, batch in enumerate(iter(lambda: list(islice(mixed, messages.batch_messages)), []), 1):
                parts = [list(part) for _, part in groupby(batch, itemgetter(0))] if run > 1 else [[m] for m in batch]
                runs = [encode_in_parts(part[0][0], *list(zip(*part, strict=True))[1:]) for part in parts]
                await client.ask_leader(Publish(encode_batch(producer, number, runs)), Acked, timeout=READY_S_MAX)
            return range(first_seq, await client.newest_seq() + 1)

    def displace(self) -> None:
        """Afterwards, all messages so far are only on disk."""
        with self.client() as client:
            client.publish_many("later", [bytes(BATCH_BYTES)] * DISPLACING_BATCHES)

    def purge(self, purges: int) -> None:
        """Afterwards, the log has at least so many."""
        trio.run(self._purge, iter(range(self._purges, purges)))
        self._purges = max(self._purges, purges)

    async def _purge(self, numbers: Iterator[int]) -> None:
        async def purge_some() -> None:
            for number in numbers:
                await client.purge(f"gone.u{number}.>")

        async with self._connect(READY_S_MAX) as client, trio.open_nursery() as tasks:
            for _ in range(PURGES_AT_ONCE):
                tasks.start_soon(purge_some)

    def precise_cpu_s(self) -> float:
        """Like `cpu_s`, from the processes' own clocks, because a tick of 10 ms is too coarse for a short read."""
        pids = [pid for name in self.group.processes for pid in self.group.cpu_s_by_process(name)]
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # as clock_getcpuclockid(3) numbers them
