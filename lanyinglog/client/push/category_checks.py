"""Tells callers of categories that were never set. A misspelt one has no rules, and so needs no consent."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

import anyio

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.client.warning_sink import warn
from lanyinglog.errors import BadRequest, LanyingError
from lanyinglog.push.names import SETUP_TABLE, STRICT_CATEGORIES_KEY, category_key, category_keys

CHECK_S_MAX = 2.0


async def check_sent_category(client: LogAccess, name: str | None, *, is_stored: bool = False) -> None:
    """Warns unless the category ``name`` is set. With strict categories it raises `BadRequest`, unless that is too late
    because the notification ``is_stored``.
    """
    unset, is_strict = await _find_unset(client, () if name is None else (name,))
    refusal = f"the category {name} was never set, and categories are strict, so nobody gets it"
    if unset and not is_strict:
        warn(f"the category {name} was never set, so it has no cap and no quiet hours, and needs no consent")
    elif unset and is_stored:
        warn(refusal)
    elif unset:
        raise BadRequest(refusal)


async def check_chosen_categories(client: LogAccess, names: Collection[str]) -> None:
    """Warns of each of ``names``, from a user's preferences, that is not a set category.

    It never refuses, because a withdrawal of consent must always be stored.
    """
    for name in (await _find_unset(client, names))[0]:
        warn(f"the category {name} was never set: if it is misspelt, this choice has no effect", once=True)


async def _find_unset(client: LogAccess, names: Collection[str]) -> tuple[list[str], bool]:
    """Those of ``names`` that are not set, and whether categories are strict. It finds none if it can't read."""
    if names:
        with suppress(LanyingError), anyio.move_on_after(CHECK_S_MAX):
            for linearizable in (False, True):  # this node may not have seen a new category yet
                rows = await paged_get(client.table(SETUP_TABLE), category_keys(*names), linearizable=linearizable)
                if not (unset := sorted(name for name in names if category_key(name) not in rows)):
                    break
            return unset, STRICT_CATEGORIES_KEY in rows
    return [], False
