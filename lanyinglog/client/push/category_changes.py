"""Changes and removes categories, so that only a call which names an opt-in ends it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, TypeVar

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.push.providers import kind_of
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.errors import BadRequest, Conflict
from lanyinglog.format.notifications import check_category, compact_json
from lanyinglog.push.names import SETUP_TABLE, STRICTNESS_KEYS, category_key
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.vendor_categories import check_settings
from lanyinglog.push.rows import parse_row
from lanyinglog.text.escaping import command

ATTEMPTS_MAX = 32
"""An attempt fails only if another writer has succeeded, so this many may change a category at once."""
T = TypeVar("T")


async def change_category(client: LogAccess, name: str, rules: Mapping[str, Any]) -> Category:
    """Sets ``rules`` of the category ``name``. Raises `BadRequest` for a new opt-in, until the cluster has chosen
    whether categories are strict.
    """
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
    has_chosen = not rows.keys().isdisjoint(STRICTNESS_KEYS)
    if category.opt_in and not before.opt_in and not has_chosen:
        # Neither choice is a safe default: one drops notifications, and the other lets a misspelling bypass consent.
        raise BadRequest(
            f"before {name} can be opt-in, choose what happens to a category that is not set, such as a misspelt one:"
            f" with {command('category strict', 'on')} it reaches nobody, so first set each category that you use;"
            f" with {command('category strict', 'off')} it needs no consent"
        )
    for provider, settings in category.vendor.items():
        if settings != before.vendor.get(provider):
            check_settings(provider, await kind_of(client, provider), settings)

    await setup._announce("category_set", name)
    await setup.put(key, compact_json(category.to_json()), if_seq=rows[key].seq if key in rows else 0)
    return category
