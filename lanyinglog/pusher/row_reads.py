"""Reads the rows of several tables at once."""

from __future__ import annotations

from collections import defaultdict

import trio

from lanyinglog.client.client import Client
from lanyinglog.client.push.suspensions import with_devices_resumed
from lanyinglog.format.tables import Row
from lanyinglog.process.lifetime import first_error
from lanyinglog.push.names import USERS_TABLE
from lanyinglog.push.notifications.reads import RowKeys, RowsByTable


async def read_rows(client: Client, keys: RowKeys, *, linearizable: bool = False, min_seq: int = 0) -> RowsByTable:
    """The rows ``keys``. The arguments are those of `Table.get_many`. Profiles lack the suspensions that have ended."""
    rows: defaultdict[str, dict[str, Row]] = defaultdict(dict)

    async def read(table: str) -> None:
        rows[table] = await client.table(table).get_many(keys[table], min_seq=min_seq)

    if linearizable:
        min_seq = max(min_seq, await client.newest_seq())
    try:
        async with trio.open_nursery() as tasks:
            for table in keys:
                if keys[table]:
                    tasks.start_soon(read, table)
    except ExceptionGroup as errors:  # they all fail for the same reason
        raise first_error(errors) from None
    if USERS_TABLE in rows:
        rows[USERS_TABLE] = await with_devices_resumed(client, rows[USERS_TABLE], min_seq=min_seq)
    return rows
