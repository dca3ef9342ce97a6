"""Sums the receipts of broadcasts, so that the broadcaster gets one message for up to a thousand of them."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress

import trio

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.format.notifications import check_id, user_key
from lanyinglog.push.broadcasts.broadcast import TALLY_GROUP, broadcaster_message
from lanyinglog.push.names import RECEIPTS_TOPIC
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.reasons import code_of
from lanyinglog.push.rows import MALFORMED, clip, parse_object
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.priority import STEP_S_MAX
from lanyinglog.pusher.transactions import ACK_TIMEOUT_S, work_in_transactions

RECEIPTS_MAX = 1_000
LINGER_S = 0.1
"""A batch that is less than half full is held this long, so that more receipts gather for the next."""


async def create_group(client: Client) -> None:
    """Creates the tally's consumer group at the end of the receipts.

    Call it before the first broadcast begins. It then misses none of its receipts, and reads no older ones.
    """
    async with client.work(TALLY_GROUP, RECEIPTS_TOPIC, start="new", max_deliver=0, ack_timeout=ACK_TIMEOUT_S):
        pass


async def run(context: PusherContext) -> None:
    async def plan(client: Client, jobs: Sequence[Job], changes: Changes) -> int:
        await context.priority.give_way(STEP_S_MAX)
        return await _tally(client, jobs, changes)

    await work_in_transactions(
        context,
        plan,
        component="broadcaster",
        group=TALLY_GROUP,
        filters=[RECEIPTS_TOPIC],
        mode="shared",
        hold=False,
        batch_max=RECEIPTS_MAX,
    )


async def _tally(_: Client, jobs: Sequence[Job], changes: Changes) -> int:
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    skipped: defaultdict[str, Counter[str]] = defaultdict(Counter)
    openers: defaultdict[str, list[str]] = defaultdict(list)
    for job in jobs:
        with suppress(*MALFORMED):  # only somebody else can have published such a receipt
            if (receipt := parse_object(job.payload)).get("broadcast"):
                id, status = check_id(receipt["id"]), ReceiptStatus(receipt["status"])
                if status is ReceiptStatus.OPENED and user_key(receipt["user"]):
                    openers[id].append(receipt["user"])
                counts[id][status] += 1
                if status is ReceiptStatus.SKIPPED:
                    skipped[id][code_of(clip(receipt["reason"]))] += 1
    for id, receipts in counts.items():
        changes.add(broadcaster_message("count", id=id, receipts=receipts, openers=openers[id], skipped_by=skipped[id]))
    if len(jobs) < RECEIPTS_MAX // 2:
        await trio.sleep(LINGER_S)
    return len(jobs)
