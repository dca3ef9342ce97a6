"""The log as `client.push` sees it from a request: reads come from this node, and writes are charged to the caller.

It has full rights to the tables of push. So the routes decide whose rows a request may reach, before they get here.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import trio

from lanyinglog.access.rights import ALL, Rights
from lanyinglog.client.producer.acks import Ack, Acks
from lanyinglog.client.producer.batching import BatchItem
from lanyinglog.client.tables.table import Table
from lanyinglog.errors import BadRequest
from lanyinglog.format import tables
from lanyinglog.format.content import Payload
from lanyinglog.format.tables import GET_KEYS_MAX, PAGE_ROWS_MAX, Row, RowPage, encode_key
from lanyinglog.format.values import Duration
from lanyinglog.gateway.parameters import read_json
from lanyinglog.gateway.publish import TIMEOUT
from lanyinglog.gateway.request import Request
from lanyinglog.gateway.starts import newest_seq
from lanyinglog.session.tables import read
from lanyinglog.wire.tables import RowsGet, RowsScan

if TYPE_CHECKING:
    from lanyinglog.client.push.notifications import Notifications

BODY_BYTES_MAX = 32 << 10
"""A notification fits even if all of its text is escaped."""
_WITHOUT_TOKEN = Rights(messages_s=20)
"""Limits the reads at the leader for each client network. Anybody can cause one, by sending a wrong device secret."""


def push_of(request: Request) -> Notifications:
    from lanyinglog.client.push.notifications import Notifications  # most nodes never need it

    return Notifications(LocalLog(request))


async def read_object(request: Request, fields: Iterable[str] | None = None) -> dict[str, Any]:
    """The body, which must be a JSON object with no other than ``fields``. Raises `BadRequest`."""
    body = read_json(await request.read_body(BODY_BYTES_MAX))
    if not isinstance(body, dict):
        raise BadRequest(f"the body must be a JSON object, not {body!r:.99}")
    if fields is not None and (unknown := [name for name in body if name not in fields]):
        hint = "; the user is that of the token" if unknown[0] == "user" else ""
        raise BadRequest(f"unknown field {unknown[0]!r:.99}; valid fields: {', '.join(fields)}{hint}")
    return body


class LocalLog:
    """A `client.push.log_access.LogAccess`."""

    def __init__(self, request: Request) -> None:
        self.request = request

    async def publish_batch(self, messages: Iterable[BatchItem], *, timeout: float | None = None) -> Acks:
        request, batch = self.request, list(messages)
        if request.ended is not None:
            raise request.ended
        request.spend(1, sum(len(item[1]) for item in batch))
        client = await request.context.client.get()
        acks = await client.publish_batch(batch, timeout=timeout or request.values.get(TIMEOUT.name, TIMEOUT.default))
        await request.context.client.wait_visible(acks[-1].seq)
        return acks

    def table(self, name: str) -> Table:
        return _LocalTable(name, self)

    async def min_seq(self, linearizable: bool, least: int) -> int:
        request = self.request
        if not linearizable:
            return least
        if request.rights.credential is None and not request.rights.everywhere:
            quota = request.context.server.authenticator.quota(_WITHOUT_TOKEN.at(request.client_info.network))
            assert quota is not None
            quota.check(trio.current_time())
            quota.spend(1, 0, trio.current_time())
        return max(least, await newest_seq(request))

    async def read(self, asked: RowsGet | RowsScan) -> RowPage:
        return await read(asked, self.request.context.reader, ALL)


class _LocalTable(Table):
    """A table without `watch`. A write has the timeout of the request, and a read waits for no other node."""

    def __init__(self, name: str, log: LocalLog) -> None:
        self.name = name
        self._log = log

    async def put(
        self, key: str, value: Payload, *, headers: Mapping[str, str] | None = None, timeout: Duration | None = None
    ) -> Ack:
        return (await self._log.publish_batch([tables.put(self.name, key, value, headers)]))[0]

    async def delete(self, key: str, *, timeout: Duration | None = None) -> Ack:
        return (await self._log.publish_batch([tables.delete(self.name, key)]))[0]

    async def get_many(
        self, keys: Iterable[str], *, linearizable: bool = False, min_seq: int = 0, timeout: Duration | None = None
    ) -> dict[str, Row]:
        min_seq, left = await self._log.min_seq(linearizable, min_seq), sorted(set(keys), key=encode_key)
        found: dict[str, Row] = {}
        while left:
            page = await self._log.read(RowsGet(self.name, tuple(left[:GET_KEYS_MAX]), min_seq))
            found |= {row.key: row for row in page.rows}
            left = left[GET_KEYS_MAX:] if page.after is None else [key for key in left if key > page.after]
        return found

    async def page(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        limit: int = PAGE_ROWS_MAX,
        linearizable: bool = False,
        min_seq: int = 0,
        timeout: Duration | None = None,
    ) -> RowPage:
        min_seq = await self._log.min_seq(linearizable, min_seq)
        return await self._log.read(RowsScan(self.name, prefix, after, limit, min_seq))
