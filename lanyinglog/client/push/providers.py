"""Reads what pushers announce about their providers."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import anyio

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.errors import BadRequest, Forbidden
from lanyinglog.push.names import SETUP_TABLE
from lanyinglog.push.notifications.profiles import check_provider
from lanyinglog.push.providers.catalog import BUILT_IN, FIXED_NAMES
from lanyinglog.push.providers.kinds import KIND_PREFIX, kind_key, kinds_in, named_kind
from lanyinglog.push.providers.rows import PROVIDER_PREFIX, WANTED_KEY, announcements, provider_key

PUSHER_WAIT_S = 5.0
_POLL_S = 0.1


async def web_push_key(client: LogAccess, provider: str = "webpush", *, wait_s: float | None = None) -> str | None:
    """The public VAPID key, which browsers need to subscribe. None if no pusher has ``provider``, or it has no key.

    The first call on a cluster wakes the pushers. For ``wait_s`` after that, calls wait for them to announce a key.
    """
    found = await _announced(client, lambda rows: "public_key" in rows.get(provider, {}), wait_s)
    return key if isinstance(key := found.get(provider, {}).get("public_key"), str) else None


async def read_kinds(client: LogAccess) -> dict[str, str]:
    """The kinds of the named providers, by name."""
    return kinds_in([row async for row in paged_scan(client.table(SETUP_TABLE), KIND_PREFIX, linearizable=False)])


async def announced_kinds(client: LogAccess) -> dict[str, str]:
    """The kinds of the providers that pushers have, by name. If there are none, it wakes the pushers, and waits."""
    found, kinds = await _announced(client, bool, None), await read_kinds(client)
    return {name: kinds.get(name, name) for name in found}


async def kind_of(client: LogAccess, provider: object) -> str:
    """The kind by which the tokens of ``provider`` are checked. Raises `BadRequest` for an invalid name."""
    if (name := check_provider(provider)) in FIXED_NAMES:
        return name
    try:
        named = named_kind(await client.table(SETUP_TABLE).get(kind_key(name), linearizable=True))
    except Forbidden:  # a program may register devices with no other rights than for that
        return name
    return name if named is None else named.kind


async def warn_if_unknown(client: LogAccess, name: str) -> None:
    """Warns if ``name``, a provider without a named kind, is neither built in nor announced by a pusher.

    It is no error, because a plug-in's devices may come before the plug-in.
    """
    with suppress(Forbidden):
        if name not in BUILT_IN and await client.table(SETUP_TABLE).get(provider_key(name), linearizable=False) is None:
            text = "no pusher has announced the provider %s: check the name, or its device will get nothing"
            logging.getLogger("lanyinglog").warning(text, name)


async def check_announced(client: LogAccess, provider: object) -> None:
    """Raises `BadRequest` unless a pusher has ``provider``. Until any has one, the built-in ones pass too.

    Each provider that a device names costs two consumer groups, and is a problem for `doctor` if no pusher has it.
    """
    name = check_provider(provider)
    found = await _announced(client, lambda rows: bool(rows) or name in BUILT_IN, None)
    if name not in (found or BUILT_IN):
        raise BadRequest(f"no pusher has the provider {name}; known providers: {', '.join(found) or 'none'}")


async def _announced(
    client: LogAccess, is_enough: Callable[[Mapping[str, Mapping[str, Any]]], bool], wait_s: float | None
) -> dict[str, dict[str, Any]]:
    """The rows of the providers that pushers have. Unless they are enough, it wakes the pushers, and waits."""
    table, wait_s = client.table(SETUP_TABLE), PUSHER_WAIT_S if wait_s is None else wait_s
    deadline = anyio.current_time() + wait_s
    while True:
        rows = announcements([row async for row in paged_scan(table, PROVIDER_PREFIX, linearizable=False)])
        found = {name: row for name, row in rows.items() if not row.get("removed")}
        if is_enough(found):
            return found
        asked = await table.get(WANTED_KEY, linearizable=False) or await table.put(WANTED_KEY, b"{}")
        if time.time() - asked.timestamp / 1e9 >= wait_s or anyio.current_time() >= deadline:
            return found
        await anyio.sleep(_POLL_S)
