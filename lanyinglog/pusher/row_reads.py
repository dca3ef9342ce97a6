"""Reads the rows of several tables at once."""

from __future__ import annotations

from collections import defaultdict
from functools import partial

from lanyinglog.client.client import Client
from lanyinglog.client.push.suspensions import with_devices_resumed
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.format.tables import Row
from lanyinglog.push.names import USERS_TABLE
from lanyinglog.push.notifications.reads import RowKeys, RowsByTable
from lanyinglog.tasks.racing import gather


async def read_rows(client: Client, keys: RowKeys, *, linearizable: bool = False, min_seq: int = 0) -> RowsByTable:
    """Reads the rows ``keys`` of several tables at once. The other arguments are those of `paged_get`. Profiles
    lack the suspensions that have ended.
    """
    if linearizable:
        min_seq = max(min_seq, await client.newest_seq())
    tables = [table for table in keys if keys[table]]
    gets = (
        partial(paged_get, client.table(table), keys[table], linearizable=False, min_seq=min_seq) for table in tables
    )
    found = await gather(*gets)
    rows: defaultdict[str, dict[str, Row]] = defaultdict(dict, zip(tables, found, strict=True))
    if USERS_TABLE in rows:
        rows[USERS_TABLE] = await with_devices_resumed(client, rows[USERS_TABLE], min_seq=min_seq)
    return rows
