"""Reads the steps of a user's notifications, from all rows that have some."""

from __future__ import annotations

from collections.abc import Collection

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.push import names
from lanyinglog.push.notifications.history import Step, counts_of, decisions_of
from lanyinglog.push.notifications.step_rows import all_steps


async def read_steps(client: LogAccess, user: str, ids: Collection[str] | None = None) -> dict[str, list[Step]]:
    """The planner's steps and then the limiter's, by id. Without ``ids``, it covers at least those in no inbox."""
    keys = history, counts = names.history_key(user), names.counts_key(user)
    rows = await paged_get(client.table(names.USERS_TABLE), keys, linearizable=False)
    planned, limited = decisions_of(rows.get(history)), counts_of(rows.get(counts))
    own_keys = {id: names.steps_key(user, id) for id in sorted(ids or {*planned.by_id, *limited.by_id})}
    seq = rows[history].seq if history in rows else 0
    own = await paged_get(client.table(names.STEPS_TABLE), own_keys.values(), linearizable=False, min_seq=seq)
    return {id: [*all_steps(id, planned, own.get(key)), *limited.steps(id)] for id, key in own_keys.items()}
