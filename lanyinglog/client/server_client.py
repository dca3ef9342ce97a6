"""`ServerClient`: what a node, an edge or a pusher needs of its own client, beyond the public API."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.delayed import When, schedule
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.producer.acks import Later
from lanyinglog.client.producer.batching import BatchItem
from lanyinglog.client.producer.standalone import StandaloneBatch, repeatable_runs
from lanyinglog.client.requests import calls
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import Routes
from lanyinglog.wire.fields import SEQ_MAX


class ServerClient(Client):
    def log(self, name: str) -> ServerClient:
        return cast(ServerClient, super().log(name))

    async def with_newest_routes(self, call: Callable[[Routes], Awaitable[calls.T]], *, timeout: float) -> calls.T:
        """Returns ``call(routes)``. If a node refuses that call because the routes have changed, it is repeated."""
        return await self._logs.routed(call, timeout=timeout)

    async def newest_seq_in(self, log: str, *, timeout: float) -> int:
        """Returns the seq of the newest committed message in ``log``. Unlike a client that is bound to the log, it
        starts no task for publishing there.
        """
        return await self._newest_in(log, timeout)

    async def store_in(self, log: str, batch: StandaloneBatch, *, timeout: float) -> Stored:
        """Stores ``batch`` in ``log``. Raises `WrongLog` if its topics are in another one."""
        return await store_numbered(self, log, batch, timeout=timeout)

    async def schedule_for(
        self,
        owner: str,
        name: str | None,
        messages: Sequence[BatchItem],
        when: When,
        *,
        identified_by: Sequence[BatchItem] | None,
        timeout: float,
    ) -> Later:
        """Schedules a batch, as `publish_batch_later` does, on behalf of the user ``owner``."""
        encoded = repeatable_runs(name, messages, identified_by)
        id = secrets.randbelow(SEQ_MAX) + 1  # consecutive ids would let users guess each other's

        async def schedule_in(servers: Servers) -> Later:
            return await schedule(servers, encoded, when, id=id, name=name, owner=owner, timeout=timeout)

        return await self._in_log_of(encoded.runs, schedule_in, timeout)

    def servers_of(self, log: str) -> Servers:
        return self._logs.servers(log)

    async def announce(self, change: str, name: str, timeout: float) -> None:
        await self._tables.announce(change, name, timeout)

    def work_as(self, member: str | None, group: str, *, credit: int) -> Jobs:
        """Joins ``group`` as `work` does, under the worker's id ``member`` if there is one."""
        jobs = self.work(group, credit=credit)
        jobs._connection.member = member or jobs._connection.member
        return jobs


async def store_numbered(client: Client, log: str, batch: StandaloneBatch, *, timeout: float) -> Stored:
    """Stores ``batch`` in ``log``, for an outbox that keeps its producers' numbers itself. Batches are pipelined."""
    await client._require_open()
    servers = client._logs.servers(log)
    return await calls.store_standalone(servers, batch, timeout=timeout)


def put_back(jobs: Jobs, job: Job) -> None:
    """Makes ``job``, which nobody has started, the next of ``jobs`` again. A release would let others pass it."""
    jobs._put_back([job])
