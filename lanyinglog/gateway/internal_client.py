"""The node's client of its own cluster, through which the gateway publishes.

The client library finds the leader, numbers batches and retries, as it does for any program. So an HTTP request works
on any node and survives a failover, and its messages are stored once (P4).
"""

from __future__ import annotations

import hashlib
import secrets
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from weakref import WeakValueDictionary

import trio

from lanyinglog.client.client import Client, connect
from lanyinglog.client.conditions import attempt_of
from lanyinglog.client.discovery import Servers
from lanyinglog.client.owned import owned
from lanyinglog.client.presence import Readers, readers_of
from lanyinglog.client.producer.batching import BatchItem, BatchOptions, Source, prepare_batch
from lanyinglog.client.timing import Timing
from lanyinglog.client.transaction import NO_PRODUCER
from lanyinglog.errors import BatchOutOfOrder, Busy, Conflict, ProducerUnknown, UnverifiableCondition
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.conditions import Attempt, Condition, encode_conditions
from lanyinglog.format.owners import add_held
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import MAIN
from lanyinglog.gateway.presence_rounds import PresenceRounds
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.net.address import parse_address
from lanyinglog.net.tls.context import NewestFiles, Tls
from lanyinglog.wire.fetch import TransactFetched
from lanyinglog.wire.replies import Acked

CONDITIONAL_WRITES_MAX = 256
"""Of one user at a time. They may wait at the leader, and all users share a connection that has room for 1,024."""
PRESENCE_S = 10.0
"""How long a node may take to list the readers of the topics of one round."""
VISIBLE_S_MAX = 0.1
"""How long a publish response waits for its messages to become readable on this node."""
FOLLOWED_S_MAX = 0.5
"""The same for a read of another log, whose messages come over a feed."""


class InternalClient:
    """Holds the client, which runs in ``nursery``. It connects on first use, when the node knows its
    peers' addresses.
    """

    def __init__(self, nursery: trio.Nursery, reader: ReadableLog, tls: Tls | None) -> None:
        self._nursery = nursery
        self._reader = reader
        self._tls = None if tls is None else NewestFiles(tls)
        self._opening = trio.Lock()
        self._client: Client | None = None
        self._written: dict[str, int] = {}  # by log, the newest seq that this process may not have read yet
        self._producers: dict[str, list[tuple[bytes, int]]] = {}  # by log, the idle ones with their next numbers
        self._attempts: list[Attempt] = []  # the last attempt of each id that no transaction is using
        self._conditional_writes = Counter[str]()  # by owner
        self.row_locks = WeakValueDictionary[tuple[str, str], trio.Lock]()
        """By table and key. Requests that read a row before they write it take turns, or all but one would conflict."""
        self.presence = PresenceRounds(self._ask_presence)

    async def get(self) -> Client:
        if self._client is None:
            async with self._opening:
                self._client = self._client or await self._nursery.start(self._hold_client)
        return self._client

    async def publish_alone(
        self, items: Sequence[BatchItem], conditions: Sequence[Condition] = (), *, timeout: float
    ) -> Stored:
        """Publishes a batch with a producer to itself, so that it can have an owner, and no other request waits for the
        verdict on its ``conditions``.

        Producers are used again, because a new one for each request would push others out of the log's table. A refusal
        takes a batch number as an ack does, so it needs no row either.
        """
        client, runs = await self.get(), prepare_batch(Source(BatchOptions()), items).sealed

        async def store(servers: Servers) -> Stored:
            bound, idle = client.log(servers.log), self._producers.setdefault(servers.log, [])
            while True:
                producer, number = idle.pop() if idle else (secrets.token_bytes(16), 1)
                try:
                    stored = await bound._store_alone(producer, number, runs, timeout, conditions=conditions)
                except (ProducerUnknown, BatchOutOfOrder):  # it has expired, or the log was restored
                    if number == 1:
                        raise
                    idle.clear()
                except (Conflict, UnverifiableCondition):
                    idle.append((producer, number + 1))
                    raise
                else:
                    idle.append((producer, number + 1))
                    return stored

        return await client._in_log_of(runs, store, timeout)

    async def publish_numbered(
        self,
        name: str,
        numbers: Mapping[str, int],
        items: Sequence[BatchItem],
        conditions: Sequence[Condition],
        *,
        timeout: float,
    ) -> Stored:
        """Publishes a batch of the producer ``name``. Its caller knows no routes, so it gives a number for each log."""
        client, runs = await self.get(), prepare_batch(Source(BatchOptions()), items).sealed
        producer = hashlib.sha256(f"numbered\0{name}".encode()).digest()[:16]

        async def store(servers: Servers) -> Stored:
            number = numbers.get(servers.log, 1)
            return await client.log(servers.log)._store_alone(producer, number, runs, timeout, conditions=conditions)

        return await client._in_log_of(runs, store, timeout)

    async def store_numbered(
        self, log: str, producer: bytes, number: int, runs: Sequence[bytes], *, timeout: float
    ) -> Stored:
        """Publishes encoded ``runs`` to ``log``, for a caller that keeps a producer's numbers itself."""
        parts = [(run, b"") for run in runs]
        return await (await self.get()).log(log)._store_alone(producer, number, parts, timeout)

    async def transact(
        self,
        asked: TransactFetched,
        items: Sequence[BatchItem],
        conditions: Sequence[Condition],
        *,
        name: str | None,
        timeout: float,
    ) -> Acked:
        """Sends ``asked`` with the batch of ``items``. Requests with the same ``name`` and ``conditions`` are the same
        attempt. The ids of other attempts are used again, because the log has a row for each that it has refused.
        """
        client, runs = await self.get(), prepare_batch(Source(BatchOptions()), items).sealed
        last = self._attempts.pop() if self._attempts else Attempt(secrets.token_bytes(16), 0)
        attempt = own = Attempt(last.id, last.number + 1)
        try:
            if name is not None and conditions:
                attempt = attempt_of(f"{name}\0{asked.group} {asked.deliveries}".encode(), conditions)
            encoded = encode_conditions(conditions, attempt) if conditions else b""
            batch = owned(encode_batch(NO_PRODUCER, 1, runs, conditions=encoded))
            return await client.ask_leader(replace(asked, batch=batch), Acked, timeout=timeout)
        except (Conflict, UnverifiableCondition) as refusal:
            refusal.condition = conditions[refusal.position]
            raise
        finally:
            self._attempts.append(own)

    @contextmanager
    def conditional_write(self, owner: str) -> Iterator[None]:
        """Counts a conditional write of ``owner`` while it runs. Raises `Busy` if it is one too many."""
        if owner and self._conditional_writes[owner] >= CONDITIONAL_WRITES_MAX:
            raise Busy(f"you have {CONDITIONAL_WRITES_MAX} conditional writes in progress here, which is the limit")
        add_held(self._conditional_writes, owner, 1)
        try:
            yield
        finally:
            add_held(self._conditional_writes, owner, -1)

    def servers(self, timing: Timing) -> Servers:
        """The nodes of ``main`` as they are known now, for asking each of them."""
        status = self._reader.status()
        clients = [status.client, *(peer.client for peer in status.replica.peers.values())]
        return Servers(
            [parse_address("client", one) for one in clients if one],
            log=self._reader.name,
            timing=timing,
            tls=self._tls,
        )

    async def _ask_presence(self, filters: Sequence[str]) -> Readers:
        by_log: dict[str, list[str]] = {}
        for one in filters:  # whoever covers a filter reads all its logs, so one of them is enough
            by_log.setdefault(self._reader.routes.logs_of([one])[0], []).append(one)
        return await readers_of(self.servers(Timing()), by_log, timeout=PRESENCE_S)

    async def wrote(self, log: str, last_seq: int) -> None:
        """Makes later reads at this node include the messages up to ``last_seq``.

        Another log than ``main`` may not be followed here, so its next reader waits instead (`wait_own_writes`).
        """
        if log == MAIN:
            await self.wait_visible(last_seq)
            return
        self._written[log] = max(last_seq, self._written.get(log, 0))
        with trio.move_on_after(VISIBLE_S_MAX):
            while (routes := self._reader.routes).get(log) is None:
                await self._reader.wait_routes(routes)
        self._written = {name: seq for name, seq in self._written.items() if self._reader.routes.get(name)}

    async def wait_own_writes(self, reader: ReadableLog) -> None:
        """Waits until ``reader`` has what was published through this node, or for `FOLLOWED_S_MAX`."""
        if (seq := self._written.get(reader.name)) is not None:
            with trio.move_on_after(FOLLOWED_S_MAX):
                await reader.wait_beyond(seq - 1)
            if self._written.get(reader.name) == seq:
                del self._written[reader.name]

    async def wait_visible(self, last_seq: int | None) -> None:
        """Waits until ``last_seq`` is readable on this node, or for `VISIBLE_S_MAX`."""
        with trio.move_on_after(VISIBLE_S_MAX):
            await self._reader.wait_beyond((last_seq or 0) - 1)

    async def _hold_client(self, *, task_status: trio.TaskStatus[Client]) -> None:
        status = self._reader.status()
        others = [peer.client for peer in status.replica.peers.values() if peer.client is not None]
        async with connect([status.client, *others], tls=self._tls) as client:
            client._is_gateway = True
            task_status.started(client)
            await trio.sleep_forever()
