"""A migration that runs once in a cluster: it puts the shared rows of devices from earlier releases.

`push.notifications.owners` describes those rows.
It reads every user's rows, and changes none. Several pushers may run it at once. One that is restarted begins again,
because a note of its position would keep a user's name.
"""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import unquote

from lanyinglog.client.client import Client
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.format.tables import Change, Row
from lanyinglog.push.names import SETUP_TABLE, TOKENS_TABLE, USERS_TABLE
from lanyinglog.push.notifications.owners import put_shared_row, shared_key
from lanyinglog.push.notifications.profiles import Device, profile_of
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.first_use import wait_until_used

DONE_KEY = "spellings-migrated"
"""The row of `SETUP_TABLE` that exists when all rows have been read."""
PAGE_ROWS = 100
"""With 20 devices each, their shared rows fit into a batch. Parsing them delays a notification by a few ms at most."""


async def run(context: PusherContext) -> None:
    await wait_until_used(context.client, (), [USERS_TABLE])
    setup, users = context.client.table(SETUP_TABLE), context.client.table(USERS_TABLE)
    if await setup.get(DONE_KEY, linearizable=True) is not None:
        return
    page = await users.page(limit=PAGE_ROWS, linearizable=True)
    await _migrate(context.client, page.rows)
    while page.after is not None:
        page = await users.page(after=page.after, limit=PAGE_ROWS, linearizable=False)
        await _migrate(context.client, page.rows)
    await setup.put(DONE_KEY, b"{}")


async def _migrate(client: Client, rows: Iterable[Row]) -> None:
    found = [
        (device, unquote(row.key.removesuffix(".profile")))
        for row in rows
        if row.key.endswith(".profile")
        for device in profile_of(row).devices.values()
    ]
    latest: dict[str, tuple[Device, str]] = {}
    for device, user in sorted(found, key=lambda pair: pair[0].registered):
        if key := shared_key(device.provider, device.token):
            latest[key] = device, user
    if not latest:
        return
    shared, changes = await paged_get(client.table(TOKENS_TABLE), latest, linearizable=True), Changes()
    for device, user in latest.values():
        put_shared_row(changes, shared, device, user)
    if changes.bytes:
        await client.publish_batch(
            [Change(change.topic, change.payload, change.key or b"", None) for change in changes]
        )
