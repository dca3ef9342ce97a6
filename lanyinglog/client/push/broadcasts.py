"""`Broadcasts`, which is ``client.broadcasts``: sends a notification to an audience, and reports on it."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, Protocol

from lanyinglog.client.producer.batching import BatchItem
from lanyinglog.client.push.audiences import Audiences
from lanyinglog.client.push.category_checks import check_sent_category
from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.push.members import find_member, read_category, read_members
from lanyinglog.client.push.suspensions import read_profile
from lanyinglog.client.push.templates import check_renderable
from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.client.warning_sink import warn
from lanyinglog.errors import BadRequest, Forbidden, LanyingError, UnknownBroadcast
from lanyinglog.format import tables
from lanyinglog.format.notifications import Arguments, Badge, check_id, compact_json, created_at
from lanyinglog.format.results import Stored
from lanyinglog.push.audiences import ALL, check_audience
from lanyinglog.push.broadcasts.broadcast import (
    AHEAD_S_MAX,
    LIFT_KEY,
    Broadcast,
    Variant,
    broadcaster_message,
    pause_key,
    setup_keys,
    texts_key,
)
from lanyinglog.push.broadcasts.progress import Comparison
from lanyinglog.push.broadcasts.report import (
    BroadcastInfo,
    BroadcastState,
    LiftReport,
    state_of,
    step_before_release,
    with_counts,
)
from lanyinglog.push.broadcasts.steps import BroadcastRun
from lanyinglog.push.broadcasts.texts import BroadcastTexts, render_texts, template_keys
from lanyinglog.push.names import (
    INBOX_TABLE,
    SETUP_TABLE,
    broadcast_key,
    cancel_key,
)
from lanyinglog.push.notifications.history import Step
from lanyinglog.push.notifications.inbox import audience_inbox_key
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.rules import lacks_devices
from lanyinglog.push.rows import decode_row
from lanyinglog.text.values import Duration, as_datetime, seconds

LISTED_MAX = 1_000


class BroadcastAccess(LogAccess, Protocol):
    async def publish_once(self, name: str, messages: Iterable[BatchItem]) -> Stored: ...


class Broadcasts:
    """Notifications to whole audiences. A pusher carries them out. See docs/broadcasts.md.

    Methods raise `BadRequest` for an invalid argument, and `UnknownBroadcast` for an id that no broadcast has.
    """

    def __init__(self, client: BroadcastAccess) -> None:
        self._client = client

    async def send(
        self,
        audience: str,
        variants: Variant | Sequence[Variant] = "",
        *,
        body: str | None = None,
        url: str | None = None,
        data: Mapping[str, Any] | None = None,
        category: str | None = None,
        collapse: str | None = None,
        ttl: Duration | None = None,
        template: str | None = None,
        args: Arguments | None = None,
        badge: Badge | None = None,
        image: str | None = None,
        sound: str | None = None,
        actions: Sequence[Mapping[str, str]] | None = None,
        silent: bool = False,
        overrides: Mapping[str, Mapping[str, Any]] | None = None,
        providers: Sequence[str] | None = None,
        best_time: bool = False,
        top: float | None = None,
        trial: Duration | None = None,
        at: datetime | float | None = None,
        once: str | None = None,
    ) -> str:
        """Starts a broadcast, and returns its id when it is durable. Raises `UnknownAudience`.

        - ``variants``: a title, or up to 10 to try. Each may be a dict with its own ``title``, ``body``, ``url``,
          ``data``, ``template``, ``args``, ``image`` and ``actions``. With ``template`` or ``silent``, leave it out.
        - ``body`` to ``providers``: as for `Client.notify`. With ``best_time``, ``ttl`` defaults to two days.
          A template must exist, and must get all its arguments.
        - ``best_time``: wakes each user in the hour in which they usually visit
        - ``top``: wakes only this share of the audience, such as 0.5, by score or else by recent visits
        - ``trial``: how long a fifth of the audience tries the variants, before the rest gets the best (an hour)
        - ``at``: when it begins, within 366 days: a `datetime` with a zone, or seconds since the epoch. Its ``ttl``
          counts from then.
        - ``once``: a name, as for `Client.publish_once`. A repeated call returns the same id, and sends nothing.
          Other content under that name raises `KeyReused`.
        """
        shared: dict[str, Any] = {"body": body, "url": url, "data": data, "category": category, "collapse": collapse}
        shared |= {"template": template, "args": args, "badge": badge, "image": image, "sound": sound}
        shared |= {"actions": actions, "silent": silent, "overrides": overrides, "providers": providers}
        shared |= {"ttl": ttl, "best_time": best_time, "top": top, "trial": trial, "at": at}
        broadcast = _broadcast_of(check_audience(audience), variants, **shared)
        await Audiences(self._client).check_exists(audience)
        return await self._publish(broadcast, once)

    async def send_all(
        self, /, variants: Variant | Sequence[Variant] = "", *, once: str | None = None, **options: Any
    ) -> str:
        """Starts a broadcast to all users who have a device, a preference or an inbox. It takes the ``options`` of
        `send`.
        """
        if "wake_after" in options or "title" in options or "audience" in options:
            raise BadRequest("send_all takes the title or variants first, and has no audience and no wake_after")
        broadcast = _broadcast_of(ALL, variants, **options)
        await Audiences(self._client).info(ALL, most=1)
        return await self._publish(broadcast, once)

    async def _publish(self, broadcast: Broadcast, once: str | None) -> str:
        await check_renderable(self._client, broadcast.variants)
        await check_sent_category(self._client, broadcast.category)
        with suppress(Forbidden):  # a certificate's rule may allow only to write
            if warning := broadcast.warning(await read_category(self._client, broadcast), time.time()):
                warn(warning)
        if once is None:
            timestamp = (await self._client.publish_batch([broadcast.message()]))[0].timestamp
        else:
            timestamp = (await self._client.publish_once(once, [broadcast.message()])).timestamp
        id = broadcast.id_for(timestamp)
        # The pusher writes the same row. This one lets the caller see, pause and cancel the broadcast before that. It
        # must not raise, or the caller would send the broadcast again.
        with suppress(LanyingError):
            await self._client.table(SETUP_TABLE).put(broadcast_key(id), compact_json(broadcast.to_json()))
        return id

    async def info(self, id: str) -> BroadcastInfo:
        """The progress and results of a broadcast."""
        found = await self._infos([check_id(id)], linearizable=True)
        if not found:
            raise UnknownBroadcast(f"there is no broadcast {id}")
        return found[0]

    async def list(self, *, limit: int = 100) -> Sequence[BroadcastInfo]:
        """The last ``limit`` broadcasts, at most 1,000, with the newest first."""
        if type(limit) is not int or not 1 <= limit <= LISTED_MAX:
            raise BadRequest(f"limit must be 1 to {LISTED_MAX}, not {limit!r:.99}")
        setup, prefix = self._client.table(SETUP_TABLE), broadcast_key("")
        ids = deque([row.key.removeprefix(prefix) async for row in paged_scan(setup, prefix, linearizable=True)], limit)
        return await self._infos([*reversed(ids)], linearizable=False)

    async def _infos(self, ids: Sequence[str], *, linearizable: bool) -> Sequence[BroadcastInfo]:
        """Reads the reports of those of ``ids`` that are broadcasts."""
        setup = self._client.table(SETUP_TABLE)
        rows = await paged_get(setup, [key for id in ids for key in setup_keys(id)], linearizable=linearizable)
        runs = [run for id in ids if (run := BroadcastRun.of(id, rows))]
        coming = [variant for run in runs if not run.has_begun for variant in run.broadcast.variants]
        templates = await paged_get(setup, template_keys(coming), linearizable=False)
        infos = []
        for run in runs:
            if run.has_begun:
                texts = decode_row(rows.get(texts_key(run.id)), BroadcastTexts)
            else:
                texts = render_texts(run.broadcast.variants, templates)
            infos.append(BroadcastInfo.of(run, texts))
        return infos

    async def lift(self) -> LiftReport:
        """The lift over all broadcasts so far that had variants or ``best_time``, summed by user."""
        row = await self._client.table(SETUP_TABLE).get(LIFT_KEY, linearizable=True)
        return LiftReport.of(decode_row(row, Comparison) or Comparison())

    async def pause(self, id: str) -> BroadcastInfo:
        """Releases no more users until `resume`. Those who are already with the senders still get it."""
        if (state := state_of(await self._run(id))) in (BroadcastState.DONE, BroadcastState.CANCELLED):
            raise BadRequest(f"broadcast {id} is {state}, so it can't be paused")
        await self._client.table(SETUP_TABLE).put(pause_key(id), b"{}")
        return await self.info(id)

    async def resume(self, id: str) -> BroadcastInfo:
        """Continues after `pause`. Its TTL has kept running."""
        if (await self._run(id)).is_cancelled:
            raise BadRequest(f"broadcast {id} is cancelled, so it can't be resumed")
        await self._client.publish_batch(
            [tables.delete(SETUP_TABLE, pause_key(id)), broadcaster_message("step", id=id)]
        )
        return await self.info(id)

    async def cancel(self, id: str) -> BroadcastInfo:
        """Wakes no more devices, apart from requests that are under way, and removes it from all inboxes."""
        run = await self._run(id)
        await self._client.publish_batch(
            [
                tables.put(SETUP_TABLE, cancel_key(id), b"{}", None),
                tables.delete(INBOX_TABLE, audience_inbox_key(run.broadcast.audience, id)),
                broadcaster_message("step", id=id),
            ]
        )
        return await self.info(id)

    async def _run(self, id: str) -> BroadcastRun:
        rows = await paged_get(self._client.table(SETUP_TABLE), setup_keys(check_id(id)), linearizable=True)
        if (run := BroadcastRun.of(id, rows)) is None:
            raise UnknownBroadcast(f"there is no broadcast {id}")
        return run


def _broadcast_of(
    audience: str,
    variants: Variant | Sequence[Variant],
    *,
    ttl: Duration | None = None,
    trial: Duration | None = None,
    at: datetime | float | None = None,
    **options: Any,
) -> Broadcast:
    if isinstance(at, datetime) and at.utcoffset() is None:
        raise BadRequest(f"the time {at} has no zone: give it a tzinfo, or use at.astimezone() for local time")
    at_s = at.timestamp() if isinstance(at, datetime) else at
    broadcast = Broadcast.of(audience, variants, ttl=seconds(ttl), trial=seconds(trial), at=at_s, **options)
    if at_s is not None and not 0 < (ahead_s := at_s - time.time()) <= AHEAD_S_MAX:
        flaw = "is in the past" if ahead_s <= 0 else f"is more than {AHEAD_S_MAX // 86_400} days ahead"
        raise BadRequest(f"the time {as_datetime(int(at_s * 1e9)).astimezone():%Y-%m-%d %H:%M:%S %Z} {flaw}")
    return broadcast


async def steps_after_release(client: LogAccess, id: str, steps: Sequence[Step]) -> tuple[list[Step], bool]:
    """For ``why``: ``steps`` with what the counts of the broadcast ``id`` add, and whether it is a broadcast."""
    run = None
    with suppress(Forbidden):  # the right to read a user does not include broadcasts
        run = BroadcastRun.of(id, await paged_get(client.table(SETUP_TABLE), setup_keys(id), linearizable=False))
    return with_counts(run, steps) if run else list(steps), run is not None


async def steps_before_release(client: LogAccess, user: str, id: str) -> list[Step]:
    """Returns the step that tells ``why`` what keeps the broadcast ``id`` from ``user``, about whom the limiter has
    decided nothing. The list is empty if ``id`` is no broadcast.
    """
    run = BroadcastRun.of(id, await paged_get(client.table(SETUP_TABLE), setup_keys(id), linearizable=False))
    if run is None:
        return []
    audience, now = run.broadcast.audience, time.time()
    at = min(now, created_at(id))  # support would take the time of its question for that of the decision
    if (listed := await find_member(client, audience, user)) is None:
        lack = "has no device, preference or inbox" if audience == ALL else f"is not in the audience {audience}"
        return [Step(at, ReceiptStatus.SKIPPED, f"the user {lack}")]
    if objection := lacks_devices(await read_profile(client, user)):
        return [Step(at, objection.status, objection.reason)]  # the limiter keeps nothing for such a user
    (member,) = await read_members(client, run.broadcast, [listed])
    return [step_before_release(run, member, await read_category(client, run.broadcast), now)]
