"""Counts each user's visits by hour, and forgets what broadcasts know of a user. The group is keyed by user."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.push.members import read_preferences
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.format.notifications import user_key
from lanyinglog.push.broadcasts.broadcast import OUTCOMES_TABLE, broadcaster_message
from lanyinglog.push.broadcasts.visits import VISITS_GROUP, VISITS_TABLE, count_visits
from lanyinglog.push.names import VISITS_TOPIC
from lanyinglog.push.rows import MALFORMED, flaw_of, parse_object
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.transactions import work_in_transactions

BATCH_MAX = 500


async def run(context: PusherContext) -> None:
    await work_in_transactions(
        context, _count, component="visits", group=VISITS_GROUP, filters=[VISITS_TOPIC], batch_max=BATCH_MAX
    )


async def _count(client: Client, jobs: Sequence[Job], changes: Changes) -> int:
    times: defaultdict[str, list[float]] = defaultdict(list)
    forgotten: set[str] = set()
    for job in jobs:
        try:
            user_key(user := (job.key or b"").decode())
            if parse_object(job.payload).get("forget"):
                forgotten.add(user)
                times.pop(user, None)
            else:
                times[user].append(job.timestamp / 1e9)
        except MALFORMED as error:
            changes.event("message_malformed", topic=job.topic, seq=job.seq, reason=flaw_of(error))
    if forgotten:
        await _forget(client, sorted(forgotten), changes)
    rows = await paged_get(client.table(VISITS_TABLE), map(user_key, times.keys() - forgotten), linearizable=True)
    for user, preferences in (await read_preferences(client, list(times))).items():
        count_visits(changes, user, preferences, rows.get(user_key(user)), times[user])
    return len(jobs)


async def _forget(client: Client, users: Sequence[str], changes: Changes) -> None:
    outcomes = await paged_get(client.table(OUTCOMES_TABLE), map(user_key, users), linearizable=False)
    for user in users:
        changes.delete(VISITS_TABLE, user_key(user))
        if user_key(user) in outcomes:
            changes.add(broadcaster_message("forget", user=user))  # it is the only writer of that row
