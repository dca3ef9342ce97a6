"""Real logs and remote readers in one process and in virtual time, connected by streams that a test can freeze."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import trio
import trio.testing
from support.encoded_runs import encode_columns
from support.log_cluster import LogCluster, LogNode, log_cluster

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.errors import NoLeader
from lanyinglog.format.batch import decode_run, encode_batch, parse_batch
from lanyinglog.limits import Limits
from lanyinglog.log.cursor import LogCursor
from lanyinglog.log.notifier import Notifier
from lanyinglog.net.address import Address
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.remote.node_link import NodeLink, PeerCredentials
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.session.context import StoredContext
from lanyinglog.session.requests import serve_session

CLUSTER, SECRET = "shop", b"0123456789abcdef"
_producers = itertools.count(1)


class Wire(trio.abc.Stream):
    """The remote log's end of a connection to ``node``. While it is frozen, nothing passes in either direction.

    While it is paused, its answers are held back, and nothing is lost.
    """

    def __init__(self, node: LogNode, stream: trio.abc.Stream, frozen: set, paused: set) -> None:
        self.node, self.stream, self._frozen, self._paused = node, stream, frozen, paused
        self.reads = 0
        self.is_closed = False

    async def _thawed(self) -> None:
        while self.node in self._frozen | self._paused:  # noqa: ASYNC110
            await trio.sleep(0.01)

    async def send_all(self, data) -> None:
        if self.node not in self._frozen:
            await self.stream.send_all(data)

    async def receive_some(self, max_bytes=None):
        data = await self.stream.receive_some(max_bytes)
        await self._thawed()
        self.reads += 1
        return data

    async def wait_send_all_might_not_block(self) -> None:
        await self.stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        self.is_closed = True
        await self.stream.aclose()


class FedCluster:
    """Remote readers can't connect to the nodes in ``unreachable``, and hear nothing of those in ``frozen``."""

    logs: LogCluster

    def __init__(self) -> None:
        self.contexts: dict[LogNode, StoredContext] = {}
        self.unreachable: set[LogNode] = set()
        self.frozen: set[LogNode] = set()
        self.paused: set[LogNode] = set()
        self.handshake_s = 0.001
        self.wires: list[Wire] = []
        self._tasks: dict[LogNode, trio.Nursery] = {}

    async def serve(self, node: LogNode) -> None:
        reader = node.service.reader
        reader._environment = replace(reader._environment, own_client=f"{node.name}:1", client_of="{}:1".format)
        keys = Authenticator(node.service, CLUSTER, secret=SECRET)
        self.contexts[node] = StoredContext(node.service, keys, node.name, CLUSTER, Limits())
        async with trio.open_nursery() as self._tasks[node]:
            await trio.sleep_forever()

    def connect(self, node: LogNode) -> Wire:
        ours, theirs = trio.testing.memory_stream_pair()
        self._tasks[node].start_soon(serve_session, theirs, self.contexts[node])
        self.wires.append(Wire(node, ours, self.frozen, self.paused))
        return self.wires[-1]

    async def dial(self, address: Address, credentials: PeerCredentials = PeerCredentials(SECRET)) -> NodeLink:  # noqa: B008
        await trio.sleep(self.handshake_s)
        node = self.logs.nodes[address.host]
        if not node.is_alive or node in self.unreachable:
            raise NoLeader(f"{address} can't be reached")
        link = NodeLink(address, self.connect(node))
        with trio.move_on_after(3):
            await link.greet(credentials, "main")
            return link
        raise NoLeader(f"{address} did not answer")

    def start_remote(self, *, secret: bytes | None = SECRET, is_slow: bool = False, **options) -> RemoteReader:
        credentials = PeerCredentials(secret, is_slow=is_slow)
        servers = [Address(name, 1) for name in self.logs.nodes]
        dial = partial(self.dial, credentials=credentials)
        remote = RemoteReader("main", lambda: servers, credentials, dial=dial, **options)
        self.logs.nursery.start_soon(remote.run)
        return remote

    async def remote(self, at: LogNode | None = None, **options) -> RemoteReader:
        """A remote reader that has its state, and follows the node ``at`` if that is given."""
        if at is not None:
            self.only(at)
        remote = self.start_remote(**options)
        with trio.fail_after(20):
            await remote.wait_state()
        self.unreachable = set()
        return remote

    def only(self, *nodes: LogNode) -> None:
        """Closes the connections of remote readers to all other nodes, and refuses new ones."""
        self.unreachable = set(self.logs.nodes.values()) - set(nodes)
        for wire in self.wires:
            if wire.node in self.unreachable:
                wire.stream.send_stream.close()
                wire.stream.receive_stream.close()

    def followed(self, remote: RemoteReader) -> LogNode | None:
        return self.logs.nodes.get(remote.statistics().node)

    @property
    def keys(self) -> Authenticator:
        return self.contexts[self.logs.leader].authenticator

    def submit(self, *topics: str, size: int = 8):
        batch = encode_batch(next(_producers).to_bytes(16), 1, [encode_columns(one, [bytes(size)]) for one in topics])
        return self.logs.leader.service.proposer.submit(parse_batch(batch), received=trio.current_time())

    async def publish(self, *topics: str, size: int = 8) -> int:
        """Publishes one batch with a message for each of ``topics``, and returns its last seq."""
        stored = await self.submit(*topics, size=size).wait()
        return stored.first_seq + stored.count - 1

    async def caught_up(self, remote: RemoteReader) -> None:
        await self.logs.settled()
        applied = self.logs.leader.service.reader.applied
        last_seq = self.logs.leader.service.reader.last_seq
        await self.logs.until(lambda: remote.applied >= applied and remote.last_seq == last_seq and not remote.cut_off)


@asynccontextmanager
async def fed_cluster(size: int = 3) -> AsyncIterator[FedCluster]:
    cluster = FedCluster()
    async with log_cluster(size, timing=ElectionTiming(), serve=cluster.serve) as cluster.logs:
        with trio.fail_after(120):
            yield cluster


def seqs_in(page, after: int = 0) -> list[int]:
    runs = (decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp) for item in page.items)
    return [message.seq for run in runs for message in run if message.seq > after]


async def read_all(reader, *filters: str, after: int = 0) -> tuple[list[int], int]:
    """The seqs that match ``filters``, and how many were passed over as purged or reserved."""
    seqs, purged = [], 0
    while after < reader.last_seq:
        page = await reader.read(after=after, filters=filters or [">"], messages_max=7, bytes_max=1 << 20)
        seqs, purged, after = seqs + seqs_in(page, after), purged + page.purged, page.through
    return seqs, purged


async def subscribe(notifier: Notifier, seqs: list[int], *filters: str) -> None:
    """Appends the seqs of new messages to ``seqs``, as a subscriber does that comes back after each `NoLeader`."""
    reader = notifier.reader
    cursor = LogCursor(reader, filters or [">"], reader.last_seq, reader.lineage)
    while cursor.follow_eras():
        try:
            page = await cursor.read(100, 1 << 20)
            seqs += seqs_in(page, cursor.after)
            cursor.after = page.through
            await notifier.wait(cursor, 60)
        except NoLeader:
            await trio.sleep(0.1)
