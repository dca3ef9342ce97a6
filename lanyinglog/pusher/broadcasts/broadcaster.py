"""The broadcaster: the one worker of an exclusive group that takes all broadcasts forward, a step at a time.

A step is a message. One transaction acknowledges it, and writes the broadcast's progress, the work done, and
the next step or its timer. So a pusher that was killed or frozen repeats nothing, and several broadcasts take turns.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from typing import Any

import trio

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.push.log_access import first_rows
from lanyinglog.client.push.members import read_category, read_members, read_page, read_pages
from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.format.notifications import check_id, created_at, user_key
from lanyinglog.push.broadcasts import assignment
from lanyinglog.push.broadcasts.broadcast import (
    BROADCASTER_GROUP,
    LIFT_KEY,
    OUTCOMES_TABLE,
    WAVES_TABLE,
    Broadcast,
    setup_keys,
    texts_key,
)
from lanyinglog.push.broadcasts.learning.top_share import MemberSample
from lanyinglog.push.broadcasts.progress import QueuedCounts, Survey
from lanyinglog.push.broadcasts.steps import BroadcastRun, OutcomeRows
from lanyinglog.push.broadcasts.texts import render_texts, template_keys
from lanyinglog.push.broadcasts.waves import Wave, wave_of, wave_prefix
from lanyinglog.push.names import BROADCASTS_TOPIC, INBOX_TABLE, SETUP_TABLE
from lanyinglog.push.notifications.inbox import audience_inbox_key, entry_of
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.templates import template_in
from lanyinglog.push.rows import MALFORMED, convert, flaw_of, parse_object
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.broadcasts import tally
from lanyinglog.pusher.broadcasts.backlog import SendBacklog
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.priority import STEP_S_MAX
from lanyinglog.pusher.transactions import work_in_transactions

ASSIGN_MEMBERS = 500
"""In one step. The event loop is blocked meanwhile, and urgent notifications share it."""
WAVES_READ = 50
TRANSACTION_BYTES_MAX = 900 << 10


async def run(context: PusherContext) -> None:
    backlog = SendBacklog(context.client, context.meters)

    async def plan(client: Client, jobs: Sequence[Job], changes: Changes) -> int:
        jobs[0].guarded = True  # a survey may outlast the ack timeout
        await context.priority.give_way(STEP_S_MAX)
        await Broadcaster(client, backlog, context.now).take(jobs[0], changes)
        return 1

    await context.wait_until_used(BROADCASTS_TOPIC, group=BROADCASTER_GROUP)
    await tally.create_group(context.client)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(tally.run, context)
        await work_in_transactions(
            context,
            plan,
            component="broadcaster",
            group=BROADCASTER_GROUP,
            filters=[BROADCASTS_TOPIC],
            mode="exclusive",
            batch_max=1,
        )


class Broadcaster:
    def __init__(self, client: Client, backlog: SendBacklog, now: Callable[[], float]) -> None:
        self._client, self._backlog, self._now = client, backlog, now

    async def take(self, job: Job, changes: Changes) -> None:
        """Handles one message of the broadcaster, and adds to ``changes`` what must be committed with the
        acknowledgement of ``job``.
        """
        try:
            message = _checked(parse_object(job.payload))
        except MALFORMED as error:
            changes.event("message_malformed", topic=job.topic, seq=job.seq, reason=flaw_of(error))
            return
        if message["type"] == "forget":
            changes.delete(OUTCOMES_TABLE, user_key(message["user"]))
            return
        is_new = message["type"] in ("start", "schedule")
        id = message["broadcast"].id_for(job.timestamp) if is_new else message["id"]
        # Another pusher may have taken the last step. Later reads of this client are at least as new as this one.
        setup = await paged_get(self._client.table(SETUP_TABLE), setup_keys(id), linearizable=True)
        run = BroadcastRun.of(id, setup)
        if is_new and run is not None and run.progress.step:
            pass  # the group has been moved back
        elif is_new and message["broadcast"].at is not None:
            BroadcastRun.new(id, message["broadcast"]).schedule(changes, self._now())
        elif is_new:
            if run is None or not run.is_cancelled:
                await self._start(BroadcastRun.new(id, message["broadcast"]), changes)
        elif run is None or not run.progress.step:
            pass  # its report has expired, or it was cancelled before it began
        elif message["type"] == "count":
            openers = message["openers"] if run.broadcast.is_experiment else []
            run.progress.queued.add(message["queued"])
            run.progress.skipped_by = dict(Counter(run.progress.skipped_by) + Counter(message["skipped_by"]))
            run.count(changes, message["receipts"], openers, await self._outcomes(openers))
        elif message.get("step") in (None, run.progress.step) and run.progress.finished is None:
            await self._step(run, changes)

    async def _start(self, run: BroadcastRun, changes: Changes) -> None:
        first, template = run.broadcast.variants[0], None
        keys = template_keys(run.broadcast.variants)
        setup = await paged_get(self._client.table(SETUP_TABLE), keys, linearizable=False)
        if keys:
            changes.put(SETUP_TABLE, texts_key(run.id), render_texts(run.broadcast.variants, setup))
        if first.template is not None:
            template = template_in(setup, first.template)
        if first.collapse is not None and not first.silent:
            rows = paged_scan(
                self._client.table(INBOX_TABLE), audience_inbox_key(run.broadcast.audience, ""), linearizable=False
            )
            run.replace_older(changes, [entry async for row in rows if (entry := entry_of(row))], self._now())
        run.start(changes, self._now(), template)

    async def _start_if_due(self, run: BroadcastRun, changes: Changes, now: float) -> None:
        if now < created_at(run.id):  # it was resumed, or the clock that fired its timer is ahead
            run.schedule(changes, now)
        elif run.is_paused:  # until its TTL has ended. Whoever paused it does not want it in the inboxes
            run.progress.finished, run.progress.after = now, None
            run.save(changes)
        else:
            await self._start(run, changes)

    async def _step(self, run: BroadcastRun, changes: Changes) -> None:
        progress, now = run.progress, self._now()
        if run.is_cancelled:
            await self._discard(run, changes)
            return
        if run.is_paused and now < run.expires_at:
            progress.was_paused = True
            run.proceed(changes, now, at=run.expires_at)  # resuming sends a step of its own
            return
        if progress.is_scheduled:
            await self._start_if_due(run, changes, now)
            return
        progress.waits_until = None
        rows = (await first_rows(self._client.table(WAVES_TABLE), wave_prefix(run.id), limit=WAVES_READ)).rows
        due = run.due_waves(map(wave_of, rows), now)
        if due and await self._backlog.has_capacity():
            await self._release(run, due, changes)
        elif progress.after is not None:
            await self._assign(run, changes)
            run.proceed(changes, self._now())
        elif due:
            run.wait_for_senders(changes, now)
        elif (at := run.next_due(wave_of(rows[0]) if rows else None, now)) is not None:
            progress.waits_until = at if at > now else None
            run.proceed(changes, now, at=progress.waits_until)
        else:
            await self._finish(run, changes)

    async def _assign(self, run: BroadcastRun, changes: Changes) -> None:
        broadcast, progress = run.broadcast, run.progress
        if broadcast.needs_survey and progress.survey is None:
            progress.survey = await self._survey(run)
            return
        listed, after = await read_page(self._client, broadcast.audience, progress.after or None, rows=ASSIGN_MEMBERS)
        members = await read_members(self._client, broadcast, listed)
        run.assign(changes, members, await read_category(self._client, broadcast), self._now())
        progress.after = after

    async def _survey(self, run: BroadcastRun) -> Survey:
        sample = MemberSample(run.id)
        async for page in read_pages(self._client, run.broadcast.audience):
            for member in page:
                sample.add(*member)
        listed, members = sample.members(), []
        for at in range(0, len(listed), ASSIGN_MEMBERS):
            members += await read_members(self._client, run.broadcast, listed[at : at + ASSIGN_MEMBERS])
        category = await read_category(self._client, run.broadcast)
        return await trio.to_thread.run_sync(assignment.survey, run.id, run.broadcast, members, category)

    async def _release(self, run: BroadcastRun, waves: Sequence[Wave], changes: Changes) -> None:
        """Releases as many of ``waves`` as fit into a transaction."""
        users = [user for wave in waves for user in wave.users] if run.broadcast.is_experiment else []
        tried, attempt = Changes(), replace(run, progress=deepcopy(run.progress))
        attempt.release(tried, waves, await self._outcomes(users))
        if tried.bytes > TRANSACTION_BYTES_MAX and len(waves) > 1:
            await self._release(run, waves[: len(waves) // 2], changes)
            return
        for message in tried:
            changes.add(message)
        changes.counts[None, "released"] += attempt.progress.released - run.progress.released
        attempt.proceed(changes, self._now())

    async def _outcomes(self, users: Sequence[str]) -> OutcomeRows:
        if not users:
            return OutcomeRows({}, None)
        rows = await paged_get(self._client.table(OUTCOMES_TABLE), map(user_key, users), linearizable=False)
        return OutcomeRows(rows, await self._client.table(SETUP_TABLE).get(LIFT_KEY, linearizable=False))

    async def _finish(self, run: BroadcastRun, changes: Changes) -> None:
        progress, now = run.progress, self._now()
        if progress.is_drained or now >= run.expires_at:
            progress.finished = now
            run.save(changes)
        elif await self._backlog.is_drained():
            progress.is_drained = True
            run.proceed(changes, now)  # the last counts may be among the messages before that step
        else:
            run.wait_for_senders(changes, now)

    async def _discard(self, run: BroadcastRun, changes: Changes) -> None:
        # Its start may have been committed just after the client had deleted this row.
        changes.delete(INBOX_TABLE, audience_inbox_key(run.broadcast.audience, run.id))
        page = await self._client.table(WAVES_TABLE).page(wave_prefix(run.id), linearizable=False)
        for row in page.rows:
            changes.delete(WAVES_TABLE, row.key)
        if page.after is None:
            run.progress.finished = self._now()
            run.save(changes)
        else:
            run.proceed(changes, self._now())


def _checked(message: dict[str, Any]) -> Mapping[str, Any]:
    """Returns ``message`` with its fields parsed. Raises one of `MALFORMED` unless it has what its type needs."""
    match message["type"]:
        case "start" | "schedule":
            message["broadcast"] = Broadcast.from_json(message)
        case "step":
            check_id(message["id"])
        case "count":
            check_id(message["id"])
            statuses = message["receipts"].items()
            message["receipts"] = {ReceiptStatus(status).value: int(count) for status, count in statuses}
            message["skipped_by"] = convert(message.get("skipped_by", {}), dict[str, int])
            message["queued"] = convert(message.get("queued", {}), QueuedCounts)
            message["openers"] = [user for user in message["openers"][: tally.RECEIPTS_MAX] if user_key(user)]
        case "forget":
            user_key(message["user"])
        case other:
            raise ValueError(f"its type {other!r:.99} is unknown")
    return message
