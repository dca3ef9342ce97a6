"""Ends the backoff of a provider's send jobs when its settings have changed, and their wait for a quota.

Only the clock may fire timers. So this is a tick with fields, for which the clock reads one page of timers, fires the
provider's, and publishes the tick for the next page.
"""

from __future__ import annotations

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.format.notifications import compact_json
from lanyinglog.push.http import RETRY_AFTER_S_MAX
from lanyinglog.push.names import SEND_PREFIX, TICK_TOPIC, TIMERS_TABLE
from lanyinglog.push.rows import MALFORMED, optional_text, parse_object, parse_row, text
from lanyinglog.push.sending.outcomes import JITTER
from lanyinglog.push.timers import due_at, fire_timer, key_before
from lanyinglog.push.transaction import Changes, PushMessage

PAGE_ROWS = 200
AHEAD_S = RETRY_AFTER_S_MAX * (1 + JITTER)
"""No retry is due later than this."""


def retry_tick(provider: str, **position: object) -> PushMessage:
    return PushMessage(TICK_TOPIC, compact_json({"retry": provider, **position}))


def release_tick(provider: str, due: float) -> PushMessage:
    """Returns the tick that makes the clock fire only the provider's timers for the time ``due``, however far ahead
    that is.
    """
    return retry_tick(provider, after=key_before(due), last=due + 1)


def is_retry_tick(tick: Job) -> bool:
    return tick.payload.startswith(b'{"retry":')


async def fire_retries(client: Client, tick: Job, changes: Changes) -> None:
    """Fires early the retry timers of the provider that ``tick`` names, for one page, and adds the tick for the next
    page. Timers that are set after the first tick stay, or a job that fails again would be fired again.
    """
    try:
        fields = parse_object(tick.payload)
        provider, after = text(fields["retry"]), optional_text(fields.get("after"))
        began = int(fields.get("began", tick.timestamp))
        last = float(fields.get("last", began / 1e9 + AHEAD_S))
    except MALFORMED:
        return
    page = await client.table(TIMERS_TABLE).page(after=after, limit=PAGE_ROWS, linearizable=True)
    for row in page.rows:
        if due_at(row.key) > last:
            return
        topic = parse_row(row, lambda value: text(value["topic"])) or ""
        if row.timestamp < began and topic.startswith(f"{SEND_PREFIX}{provider}."):
            fire_timer(changes, row)
    if page.after is not None:
        changes.add(retry_tick(provider, after=page.after, began=began, last=last))
