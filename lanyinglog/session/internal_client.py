"""The node's client of its own cluster, through which the gateway publishes.

The client library finds the leader, numbers batches and retries, as it does for any program. So an HTTP request works
on any node and survives a failover, and its messages are stored once (P4). Requests that are ready at the same time
make their first attempt together (`write_rounds`).
"""

from __future__ import annotations

import hashlib
import secrets
from collections import Counter
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from weakref import WeakValueDictionary

import trio

from lanyinglog.client.arguments import parse_servers
from lanyinglog.client.conditions import attempt_of, explaining
from lanyinglog.client.discovery import Servers
from lanyinglog.client.owned import current_owner, owned
from lanyinglog.client.presence import Readers, readers_of
from lanyinglog.client.producer.batching import BatchItem, BatchOptions, Source, prepare_batch, prepare_one
from lanyinglog.client.producer.producer_pool import ProducerPool, SendAs
from lanyinglog.client.server_client import ServerClient
from lanyinglog.client.timing import Timing
from lanyinglog.client.transaction import NO_PRODUCER
from lanyinglog.errors import (
    Busy,
    Conflict,
    UnknownLog,
    WrongLog,
)
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.conditions import Attempt, Requirement, encode_conditions
from lanyinglog.format.owners import add_held
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import MAIN
from lanyinglog.format.tables import Change
from lanyinglog.gateway.storing.own_writes import OwnWrites
from lanyinglog.gateway.storing.write_rounds import WriteRounds, left_s
from lanyinglog.log.interfaces import ReadableLog, WritableLog
from lanyinglog.machine.levels import UNLIMITED_TOPICS_SINCE
from lanyinglog.net.tls.context import NewestFiles, Tls
from lanyinglog.session.presence.rounds import PresenceRounds
from lanyinglog.session.tables import CATCH_UP_S_MAX
from lanyinglog.wire.fetch import TransactFetched
from lanyinglog.wire.replies import Acked

_SOURCE = Source(BatchOptions())
CONDITIONAL_WRITES_MAX = 256
"""Of one user at a time. They may wait at the leader, and all users share a connection that has room for 1,024."""
PRESENCE_S = 10.0
"""How long a node may take to list the readers of the topics of one round."""


class InternalClient:
    """Runs the client in ``nursery`` from its first use, when the peers are known. Rounds need a ``proposer``."""

    def __init__(
        self, nursery: trio.Nursery, reader: ReadableLog, tls: Tls | None, proposer: WritableLog | None = None
    ) -> None:
        self._producers = ProducerPool()
        self._rounds = None if proposer is None else WriteRounds(nursery, reader, proposer, self._producers)
        self._nursery = nursery
        self._reader = reader
        self._tls = None if tls is None else NewestFiles(tls)
        self._opening = trio.Lock()
        self._client: ServerClient | None = None
        self.writes = OwnWrites(reader, self.newest_seq)
        self._attempts: list[Attempt] = []  # the last attempt of each id that no transaction is using
        self._conditional_writes = Counter[str]()  # by owner
        self.row_locks = WeakValueDictionary[tuple[str, str], trio.Lock]()
        """By table and key. Requests that read a row before they write it take turns, or all but one would conflict."""
        self.presence = PresenceRounds(self._ask_presence)

    async def get(self) -> ServerClient:
        if self._client is None:
            async with self._opening:
                self._client = self._client or await self._nursery.start(self._hold_client)
        return self._client

    async def store(
        self,
        items: Sequence[BatchItem],
        conditions: Sequence[Requirement] = (),
        *,
        name: str | None = None,
        identity: Sequence[BatchItem] | None = None,
        numbers: Mapping[str, int] | None = None,
        timeout: float,
    ) -> Stored:
        """Stores ``items`` atomically, for the owner of `acting_as`. Later reads at this process include them.

        With a ``name`` and ``identity``, it is `Client.publish_once`. With ``numbers``, the name is that of a producer,
        which knows no routes and so gives a number for each log. Logs remember both, so their ids must never change.
        """
        client, stored = await self.get(), None
        if name is None and not conditions and (tables := self._shared_by(items)) is not None:
            call = prepare_one(_SOURCE, *items[0]) if len(items) == 1 and not tables else prepare_batch(_SOURCE, items)
            if self._rounds is not None and items:
                ends_at = trio.current_time() + timeout
                stored = await self._rounds.publish(call, client.connections_to(self._log_of(items)), timeout, tables)
                timeout = timeout if stored else left_s(ends_at)
            if stored is None and not tables:  # the client library would merge puts with any other call
                ack = (await client.publish_call(call, timeout)).first()
                stored = Stored(ack.seq, len(items), ack.timestamp, ack.duplicate, ack.log)
        if stored is None:
            runs = prepare_batch(_SOURCE, items).sealed if name is None or numbers is not None else ()

            def store_in(log: str) -> Awaitable[Stored]:
                if name is not None and numbers is None:
                    once = client.log(log).publish_once
                    return once(name, items, identified_by=identity, conditions=conditions, timeout=timeout)
                send = partial(client.log(log).store_alone, runs=runs, timeout=timeout, conditions=conditions)
                return self._producers.store(log, send) if numbers is None else _with_named(log, send, name, numbers)

            try:
                stored = await store_in(self._log_of(items))
            except (WrongLog, UnknownLog):  # this process lags, and the client has now asked a node for the routes
                runs = prepare_batch(_SOURCE, items).sealed
            if stored is None:
                stored = await client.in_log_of(runs, lambda servers: store_in(servers.log), timeout)
        assert stored is not None
        await self.writes.wrote(stored.log, stored.first_seq + stored.count - 1)
        return stored

    def _shared_by(self, items: Sequence[BatchItem]) -> frozenset[str] | None:
        """The tables that other writes must have to share a batch with ``items``, or None if no write may.

        After a lost reply, a batch can't be divided. So only those share it that the log would refuse alike. Rows count
        against their owner, and whether a full log takes a delete depends on its row.
        """
        changes = [item for item in items if isinstance(item, Change)]
        is_alone = changes and (current_owner() or not all(one.payload for one in changes))
        if is_alone or (items and self._reader.level < UNLIMITED_TOPICS_SINCE):
            return None
        return frozenset([one.topic for one in changes])

    def _log_of(self, items: Sequence[BatchItem]) -> str:
        return self._reader.routes.log_of_batch([item[0] for item in items])

    async def store_numbered(
        self, log: str, producer: bytes, number: int, runs: Sequence[bytes], *, timeout: float
    ) -> Stored:
        """Publishes encoded ``runs`` to ``log``, for a caller that keeps a producer's numbers itself."""
        parts = [(run, b"") for run in runs]
        return await (await self.get()).log(log).store_alone(producer, number, parts, timeout)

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

    def _servers(self) -> Servers:
        """The nodes of ``main`` as they are known now."""
        status = self._reader.status()
        clients = [status.client, *(peer.client for peer in status.replica.peers.values())]
        return Servers(parse_servers([one for one in clients if one]), log=MAIN, timing=Timing(), tls=self._tls)

    async def _ask_presence(self, filters: Sequence[str]) -> Readers:
        by_log: dict[str, list[str]] = {}
        for one in filters:  # whoever covers a filter reads all its logs, so one of them is enough
            by_log.setdefault(self._reader.routes.logs_of([one])[0], []).append(one)
        return await readers_of(self._servers(), by_log, timeout=PRESENCE_S)

    async def newest_seq(self, log: str, timeout_s: float = CATCH_UP_S_MAX) -> int:
        """According to the leader. Callers share a request if they have all arrived before it is sent."""
        return await (await self.get()).newest_in(log, timeout_s)

    async def _hold_client(self, *, task_status: trio.TaskStatus[ServerClient]) -> None:
        servers = self._servers()
        servers.pin.own_lineage = lambda: self._reader.lineage
        async with ServerClient(servers) as client:
            client.store_in_round = None if self._rounds is None else self._rounds.store
            task_status.started(client)
            await trio.sleep_forever()


async def _with_named(log: str, send: SendAs, name: str | None, numbers: Mapping[str, int]) -> Stored:
    try:
        return await send(hashlib.sha256(f"numbered\0{name}".encode()).digest()[:16], numbers.get(log, 1))
    except Conflict as conflict:
        conflict.log = log
        raise
