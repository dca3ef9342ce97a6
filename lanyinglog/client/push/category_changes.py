"""Changes and removes categories, so that only a call which names an opt-in ends it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, TypeVar

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.push.providers import kind_of
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.client.warning_sink import warn
from lanyinglog.errors import BadRequest, Conflict
from lanyinglog.format.conditions import Condition
from lanyinglog.format.notifications import check_category, compact_json
from lanyinglog.format.tables import put
from lanyinglog.push.names import SETUP_TABLE, STRICT_CATEGORIES_KEY, STRICTNESS_KEYS, category_key
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.vendor_categories import check_settings
from lanyinglog.push.rows import parse_row

ATTEMPTS_MAX = 32
"""An attempt fails only if another writer has succeeded, so this many may change a category at once."""
T = TypeVar("T")


async def change_category(client: LogAccess, name: str, rules: Mapping[str, Any]) -> Category:
    """Sets ``rules`` of the category ``name``. A new opt-in may turn strict categories on."""
    return await _retrying(partial(_change, client, check_category(name), rules))


async def remove_category(client: LogAccess, name: str, *, may_end_opt_in: bool) -> bool:
    """Removes the category ``name``, and returns whether it was set."""
    return await _retrying(partial(_remove, client, check_category(name), may_end_opt_in))


async def _retrying(attempt: Callable[[], Awaitable[T]]) -> T:
    """Makes ``attempt`` again if another writer has come in between."""
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return await attempt()
        except Conflict:
            continue
    return await attempt()


async def _remove(client: LogAccess, name: str, may_end_opt_in: bool) -> bool:
    setup, key = client.table(SETUP_TABLE), category_key(name)
    row = await setup.get(key, linearizable=True)
    if row is None:
        return False
    before = parse_row(row, Category.from_json) or Category(name)
    if before.opt_in and not may_end_opt_in:
        # Also under strict categories, because those may be turned off later.
        raise BadRequest(
            f"{name} needs consent, and once it is removed it could reach users who never consented: keep it, or if"
            " that is meant, first set its opt-in to false"
        )
    await setup._announce("category_remove", name)
    await setup.delete(key, if_seq=row.seq)
    return True


async def _change(client: LogAccess, name: str, rules: Mapping[str, Any]) -> Category:
    setup, key = client.table(SETUP_TABLE), category_key(name)
    rows = await paged_get(setup, [key, *STRICTNESS_KEYS], linearizable=True)
    before = parse_row(rows.get(key), Category.from_json) or Category(name)
    category = before.changed(rules)
    for provider, settings in category.vendor.items():
        if settings != before.vendor.get(provider):
            check_settings(provider, await kind_of(client, provider), settings)

    changes = [put(SETUP_TABLE, key, compact_json(category.to_json()))]
    conditions = [Condition.row(SETUP_TABLE, key, rows[key].seq if key in rows else 0)]
    has_chosen = not rows.keys().isdisjoint(STRICTNESS_KEYS)
    turns_strict = category.opt_in and not before.opt_in and not has_chosen
    if turns_strict:
        changes.append(put(SETUP_TABLE, STRICT_CATEGORIES_KEY, b"{}"))
        conditions += [Condition.row(SETUP_TABLE, choice, 0) for choice in STRICTNESS_KEYS]
    await setup._announce("category_set", name)
    await client.publish_batch(changes, conditions=conditions)
    if turns_strict:
        warn(
            f"{name} needs consent, so categories are strict from now on: one that is not set reaches nobody. Set each"
            " category that you use"
        )
    return category
