"""The node's client of its own cluster, through which the gateway publishes.

The client library finds the leader, numbers batches and retries, as it does for any program. So an HTTP request works
on any node and survives a failover, and its messages are stored once (P4). Requests that are ready at the same time
make their first attempt together (`write_rounds`).
"""

from __future__ import annotations

import hashlib
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from weakref import WeakValueDictionary

import trio

from lanyinglog.client.client import Client, connect
from lanyinglog.client.conditions import attempt_of, explaining
from lanyinglog.client.discovery import Servers
from lanyinglog.client.owned import owned
from lanyinglog.client.presence import Readers, readers_of
from lanyinglog.client.producer.batching import BatchItem, BatchOptions, Source, prepare_batch, prepare_one
from lanyinglog.client.timing import Timing
from lanyinglog.client.transaction import NO_PRODUCER
from lanyinglog.errors import (
    BatchOutOfOrder,
    Busy,
    Conflict,
    ProducerUnknown,
    UnknownLog,
    UnverifiableCondition,
    WrongLog,
)
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.conditions import Attempt, Requirement, encode_conditions
from lanyinglog.format.owners import add_held
from lanyinglog.format.results import Stored
from lanyinglog.format.tables import Change
from lanyinglog.gateway.endpoints.presence_rounds import PresenceRounds
from lanyinglog.gateway.writes.own_writes import OwnWrites
from lanyinglog.gateway.writes.write_rounds import WriteRounds, left_s
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.machine.commands import UNLIMITED_TOPICS_SINCE
from lanyinglog.net.address import parse_address
from lanyinglog.net.tls.context import NewestFiles, Tls
from lanyinglog.session.tables import CATCH_UP_S_MAX
from lanyinglog.wire.fetch import TransactFetched
from lanyinglog.wire.replies import Acked

_SOURCE = Source(BatchOptions())
CONDITIONAL_WRITES_MAX = 256
"""Of one user at a time. They may wait at the leader, and all users share a connection that has room for 1,024."""
PRESENCE_S = 10.0
"""How long a node may take to list the readers of the topics of one round."""


class InternalClient:
    """Holds the client, which runs in ``nursery``. It connects on first use, when the node knows its
    peers' addresses.
    """

    def __init__(
        self, nursery: trio.Nursery, reader: ReadableLog, tls: Tls | None, rounds: WriteRounds | None = None
    ) -> None:
        self._rounds = rounds
        self._nursery = nursery
        self._reader = reader
        self._tls = None if tls is None else NewestFiles(tls)
        self._opening = trio.Lock()
        self._client: Client | None = None
        self.writes = OwnWrites(reader, self.newest_seq)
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

    async def publish(self, items: Sequence[BatchItem], *, timeout: float) -> Stored:
        """Publishes ``items`` atomically, in a batch that other requests may share.

        After a lost reply, a batch can't be divided. So only those share it that the log would refuse alike: they put
        to the same tables, or to none. Whether a full log takes a delete depends on its row.
        """
        changes = [item for item in items if isinstance(item, Change)]
        if (items and self._reader.level < UNLIMITED_TOPICS_SINCE) or not all(one.payload for one in changes):
            return await self.publish_alone(items, timeout=timeout)
        client, is_single = await self.get(), len(items) == 1 and not changes
        call = prepare_one(_SOURCE, *items[0]) if is_single else prepare_batch(_SOURCE, items)
        if self._rounds is not None and items:
            pool, ends_at = (
                client._pipelined_pool(client._logs.servers(self._log_of(items))),
                trio.current_time() + timeout,
            )
            tables = frozenset(one.topic for one in changes)
            if (stored := await self._rounds.publish(call, pool, timeout, tables)) is not None:
                return stored
            timeout = left_s(ends_at)
        if changes:  # the client library would merge them with any other call
            return await self.publish_alone(items, timeout=timeout)
        ack = (await client._publish(call, timeout)).first()
        return Stored(ack.seq, len(items), ack.timestamp, ack.duplicate, ack.log)

    def _log_of(self, items: Sequence[BatchItem]) -> str:
        return self._reader.routes.log_of_batch([item[0] for item in items])

    async def in_log_of(
        self, items: Sequence[BatchItem], store: Callable[[Client], Awaitable[Stored]], timeout: float
    ) -> Stored:
        """Calls ``store`` with the client that is bound to the log of ``items``."""
        client = await self.get()
        try:
            return await store(client.log(self._log_of(items)))
        except (WrongLog, UnknownLog):  # this process lags, and the client has now asked a node for the routes
            runs = prepare_batch(_SOURCE, items).sealed
        return await client._in_log_of(runs, lambda servers: store(client.log(servers.log)), timeout)

    async def publish_alone(
        self, items: Sequence[BatchItem], conditions: Sequence[Requirement] = (), *, timeout: float
    ) -> Stored:
        """Publishes a batch with a producer to itself, so that it can have an owner, and no other request waits for the
        verdict on its ``conditions``.

        Producers are used again, because a new one for each request would push others out of the log's table. A refusal
        takes a batch number as an ack does, so it needs no row either.
        """
        runs = prepare_batch(_SOURCE, items).sealed

        async def store(bound: Client) -> Stored:
            idle = self._producers.setdefault(bound._sender.log, [])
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

        return await self.in_log_of(items, store, timeout)

    async def publish_numbered(
        self,
        name: str,
        numbers: Mapping[str, int],
        items: Sequence[BatchItem],
        conditions: Sequence[Requirement],
        *,
        timeout: float,
    ) -> Stored:
        """Publishes a batch of the producer ``name``. Its caller knows no routes, so it gives a number for each log."""
        runs = prepare_batch(_SOURCE, items).sealed
        producer = hashlib.sha256(f"numbered\0{name}".encode()).digest()[:16]

        async def store(bound: Client) -> Stored:
            number = numbers.get(bound._sender.log, 1)
            try:
                return await bound._store_alone(producer, number, runs, timeout, conditions=conditions)
            except Conflict as conflict:
                conflict.log = bound._sender.log
                raise

        return await self.in_log_of(items, store, timeout)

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
        conditions: Sequence[Requirement],
        *,
        name: str | None,
        timeout: float,
    ) -> Acked:
        """Sends ``asked`` with the batch of ``items``. Requests with the same ``name`` and ``conditions`` are the same
        attempt. The ids of other attempts are used again, because the log has a row for each that it has refused.
        """
        client, runs = await self.get(), prepare_batch(_SOURCE, items).sealed
        last = self._attempts.pop() if self._attempts else Attempt(secrets.token_bytes(16), 0)
        attempt = own = Attempt(last.id, last.number + 1)
        try:
            if name is not None and conditions:
                attempt = attempt_of(f"{name}\0{asked.group} {asked.deliveries}".encode(), conditions)
            encoded = encode_conditions(conditions, attempt) if conditions else b""
            batch = owned(encode_batch(NO_PRODUCER, 1, runs, conditions=encoded))
            with explaining(conditions):
                return await client.ask_leader(replace(asked, batch=batch), Acked, timeout=timeout)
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

    async def newest_seq(self, log: str, timeout_s: float = CATCH_UP_S_MAX) -> int:
        """According to the leader. Callers share a request if they have all arrived before it is sent."""
        return await (await self.get())._newest_in(log, timeout_s)

    async def _hold_client(self, *, task_status: trio.TaskStatus[Client]) -> None:
        status = self._reader.status()
        others = [peer.client for peer in status.replica.peers.values() if peer.client is not None]
        async with connect([status.client, *others], tls=self._tls) as client:
            client._is_gateway = True
            client._servers.pin.own_lineage = lambda: self._reader.lineage
            client._store_in_round = None if self._rounds is None else self._rounds.store
            task_status.started(client)
            await trio.sleep_forever()
