"""Keeps the index of audiences by user: a row ``USER.AUDIENCE`` for each row ``AUDIENCE.USER`` of the members table.

It follows that table's changes, so it covers clients of every release. To build the index, each transaction also copies
a page of the table, and asks for the next. Later changes of those rows are among its later jobs.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.push.audience_index import FEW_AUDIENCES, POSITION_KEY
from lanyinglog.client.push.audiences import audience_names
from lanyinglog.errors import UnknownGroup
from lanyinglog.format import tables
from lanyinglog.format.routes import MAIN
from lanyinglog.push.names import AUDIENCE_INDEX_GROUP, AUDIENCE_INDEX_TABLE, AUDIENCE_INDEX_TOPIC, MEMBERS_TABLE
from lanyinglog.push.rows import parse_row
from lanyinglog.push.transaction import Changes, PushMessage
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.first_use import wait_until_used
from lanyinglog.pusher.transactions import work_in_transactions

LOOK_S = 5.0
BATCH_MAX = 500
_BUILD = PushMessage(AUDIENCE_INDEX_TOPIC, b"{}")


async def run(context: PusherContext) -> None:
    client = context.client
    try:
        await client.log(MAIN).ask("group_info", group=AUDIENCE_INDEX_GROUP)
    except UnknownGroup:
        await wait_until_used(context.client, (), [MEMBERS_TABLE])
        while len(await audience_names(client, most=FEW_AUDIENCES + 1)) <= FEW_AUDIENCES:  # noqa: ASYNC110
            await trio.sleep(LOOK_S)
        # If the group was removed, changes may have been lost since its position.
        await client.publish_batch([tables.delete(AUDIENCE_INDEX_TABLE, POSITION_KEY), _BUILD])
    await work_in_transactions(
        context,
        _index,
        component="audience-index",
        group=AUDIENCE_INDEX_GROUP,
        filters=[AUDIENCE_INDEX_TOPIC, tables.table_topic(MEMBERS_TABLE)],
        mode="exclusive",
        batch_max=BATCH_MAX,
    )


async def _index(client: Client, jobs: Sequence[Job], changes: Changes) -> int:
    row = await client.table(AUDIENCE_INDEX_TABLE).get(POSITION_KEY, linearizable=True)
    position = parse_row(row, dict) or {}
    for job in jobs:
        if job.topic != AUDIENCE_INDEX_TOPIC:
            _mirror(changes, (job.key or b"").decode(), is_member=bool(job.payload))
    after = None
    if "seq" not in position:
        page = await client.table(MEMBERS_TABLE).page(after=position.get("after"), limit=BATCH_MAX, linearizable=False)
        for member in page.rows:
            _mirror(changes, member.key, is_member=True)
        if (after := page.after) is not None:
            changes.add(_BUILD)
    changes.put(AUDIENCE_INDEX_TABLE, POSITION_KEY, {"seq": jobs[-1].seq} if after is None else {"after": after})
    return len(jobs)


def _mirror(changes: Changes, member_key: str, *, is_member: bool) -> None:
    audience, dot, user = member_key.partition(".")
    if dot and is_member:
        changes.put(AUDIENCE_INDEX_TABLE, f"{user}.{audience}", {})
    elif dot:
        changes.delete(AUDIENCE_INDEX_TABLE, f"{user}.{audience}")
