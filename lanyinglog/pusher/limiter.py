"""The limiter: applies the rules and caps to broadcasts, and to notifications that have a cap.

`push.limiting` decides.
It is apart from the planner, so that an urgent notification never waits behind a broadcast.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.push.limiting import LimiterRound
from lanyinglog.push.names import LIMITER_GROUP, WAKE_TOPIC
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.priority import STEP_S_MAX
from lanyinglog.pusher.row_reads import read_rows
from lanyinglog.pusher.transactions import work_in_transactions


async def run(context: PusherContext) -> None:
    async def plan(client: Client, jobs: Sequence[Job], changes: Changes) -> int:
        round = LimiterRound(jobs)
        await context.priority.give_way(STEP_S_MAX)
        rows = await read_rows(client, round.keys, linearizable=True)
        until, done = trio.current_time() + STEP_S_MAX, 0
        await context.priority.give_way(STEP_S_MAX)
        for planned in round.plan_in_slices(rows, changes, context.now()):
            done = planned
            await trio.lowlevel.checkpoint()
            await context.priority.give_way(until - trio.current_time())
        return done

    await work_in_transactions(context, plan, component="limiter", group=LIMITER_GROUP, filters=[WAKE_TOPIC])
