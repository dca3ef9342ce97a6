"""A real log in virtual time whose messages have several lifetimes, and a model of it that never compacts."""

from __future__ import annotations

import random
import shutil
from contextlib import ExitStack, asynccontextmanager, closing
from pathlib import Path

import trio

from lanyinglog.errors import Busy
from lanyinglog.format.batch import decode_run, encode_batch, encode_in_parts
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.format.topics import matcher
from lanyinglog.log.indexer import keep_indexed
from lanyinglog.machine.commands import KIND_BATCH
from lanyinglog.store.lmdb_store import LmdbStore
from support.log.conditional_batches import restart_all
from support.log_cluster import LogNode, log_cluster
from support.watermarks import expire

MAP_BYTES = 64 << 20
CLUSTER = "c"


def open_lmdb(directory: Path, node: str = "n1", cluster: str = CLUSTER) -> LmdbStore:
    return LmdbStore.open(directory, node=node, cluster=cluster, map_bytes=MAP_BYTES)


async def messages_in(reader, *filters):
    """The seq, timestamp, topic and payload of all that ``reader`` has of ``filters``."""
    found, after = [], reader.first_seq - 1
    while after < reader.last_seq:
        bounds = {"messages_max": 50, "bytes_max": 1 << 20, "accepted": ANY_EXPIRY}
        page = await reader.read(after=after, filters=filters or [">"], **bounds)
        for item in page.items:
            run = decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp)
            found += [(message.seq, message.timestamp, message.topic, message.payload) for message in run]
        after = page.through
    return found


def found_in_files(directory: Path, payloads) -> list[bytes]:
    """The ``payloads`` whose end is in a file under ``directory``. Compression does not hide random bytes."""
    content = b"".join(file.read_bytes().rstrip(b"\0") for file in directory.rglob("*") if file.is_file())
    return [payload for payload in payloads if payload[-16:] in content]


class CompactingLog:
    """``kept`` has the messages that must be readable, as `messages_in` gives them. Their payloads are random."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.kept = []
        self._chance = random.Random(1)
        self._batches = 0

    @property
    def node(self):
        return self.cluster.leader

    @property
    def service(self):
        return self.node.service

    def payloads(self, pattern):
        return [payload for _, _, _, payload in self.expected(pattern)]

    def expected(self, pattern):
        matches = matcher([pattern])
        return [message for message in self.kept if matches(message[2])]

    async def publish(self, *topics, size=200):
        """Publishes one batch with a message for each of ``topics``, and returns its last seq."""
        payloads = [self._chance.randbytes(size) for _ in topics]
        runs = [encode_in_parts(topic, [payload]) for topic, payload in zip(topics, payloads, strict=True)]
        batch, stored = encode_batch(bytes(16), self._batches + 1, runs), None
        while stored is None:
            try:
                stored = await self.service.proposer.commit(KIND_BATCH, batch, messages=len(topics))
            except Busy:
                await trio.sleep(1)
        self._batches += 1
        for place, (topic, payload) in enumerate(zip(topics, payloads, strict=True)):
            self.kept.append((stored.first_seq + place, stored.timestamp + place, topic, payload))
        return self.kept[-1][0]

    async def trade(self, rounds=60, size=200):
        """Publishes an order, a chat message and a card number in each round."""
        for number in range(rounds):
            await self.publish(f"orders.u{number % 3}", "chat", f"cards.u{number % 3}", size=size)

    async def purge(self, pattern):
        """Returns the payloads that are gone."""
        await self.service.admin.topic_purge(pattern, self._chance.getrandbits(60))
        return self._forget(pattern, self.service.reader.last_seq)

    async def expire(self, pattern, seq=None):
        """Returns the payloads that are gone."""
        seq = seq or self.service.reader.last_seq
        await expire(self.service, pattern, seq)
        return self._forget(pattern, seq)

    def _forget(self, pattern, last_seq):
        gone = {message for message in self.expected(pattern) if message[0] <= last_seq}
        self.kept = [message for message in self.kept if message not in gone]
        return [payload for _, _, _, payload in gone]

    async def compact(self):
        """Returns the index of a request, once each living node has carried it out."""
        request = (await self.service.admin.log_compact())["request"]
        for node in self.cluster.alive:
            await self.cluster.until(lambda node=node: node.core.applier.cleaner.cleaned.requested_at >= request)
        return request

    async def restart(self):
        await restart_all(self.cluster)

    def blocks(self, node=None):
        with (node or self.node).store.blocks() as blocks:
            return list(blocks.following(blocks.state.start.seq, blocks.state.blocks_end))

    def topics_in_blocks(self):
        return {run.topic for block in self.blocks() for run in block.runs()}

    async def read(self, *filters):
        return await messages_in(self.service.reader, *filters)


@asynccontextmanager
async def compacting_log(size=1, *, directory=None, cluster=CLUSTER, serve=None):
    """With ``directory``, each node is on LMDB in a folder of its name there. A restart runs on a copy."""

    class LmdbNode(LogNode):
        folder = None

        def open_store(self):
            if self.folder is None:
                self.folder = directory / self.name
            else:
                self.folder = shutil.copytree(self.folder, self.folder.with_name(self.folder.name + "+"))
            store = stores.enter_context(closing(open_lmdb(self.folder, self.name, cluster)))
            store.begin_wal()
            return store

    async def serve_all(node):
        async with trio.open_nursery() as tasks:
            tasks.start_soon(keep_indexed, node.service.index, node.driver, node.store)
            tasks.start_soon(node.service.watermarks.run)
            if serve is not None:
                tasks.start_soon(serve, node)

    with ExitStack() as stores:
        async with log_cluster(size, serve=serve_all, new_node=LmdbNode if directory else LogNode) as logs:
            yield CompactingLog(logs)
