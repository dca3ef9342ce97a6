"""Whose a device is: the rows of the tokens table, each of which says that a user registered it at some time.

A device's id is a hash of its token as it was given, and apps keep that id. But one address can have several spellings,
and so several ids. The user with the latest of these rows has the device:

- the row of the device's own id, and those of the address's `usual_spellings`, which each registration puts
- the address's *shared row*, which stands for all other spellings, since they can't be listed

An OpenID is no secret, unlike other tokens. So its row says whether a backend has ``given`` it, which no app can undo.

Commands that earlier releases have stored came with only the row of their id. The planner puts the shared row for
them, and `pusher.spellings` does so for stored devices. Such a row has the time of its registration.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

from lanyinglog.format import tables
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.tables import Change, Row
from lanyinglog.push.names import TOKENS_TABLE
from lanyinglog.push.notifications.profiles import Device, device_id, owner_row
from lanyinglog.push.providers.tokens import spelt_as, usual_spellings
from lanyinglog.push.rows import parse_row
from lanyinglog.push.transaction import Changes

OPENID_KIND = "wechat"


@lru_cache(maxsize=1_024)  # a sender's round asks before its read and after it
def owner_keys(provider: str, token: str) -> frozenset[str]:
    """The keys of the rows that `is_owner` needs."""
    if spelt_as(provider, token) is None:
        return frozenset([device_id(provider, token)])
    usual = usual_spellings(provider, token)
    return frozenset(
        [_shared_key(provider, usual[0]), *(device_id(provider, spelling) for spelling in {token, *usual})]
    )


def shared_key(provider: str, token: str) -> str | None:
    """The key of the shared row, if ``token`` is no usual spelling. It has the form of an id, and expires like one."""
    usual = usual_spellings(provider, token)
    return None if token in usual else _shared_key(provider, usual[0])


def _shared_key(provider: str, address: str) -> str:
    return device_id(f"{provider}.shared", address)  # no provider's name has a dot


def owner_puts(provider: str, token: str, user: str, *, is_given: bool) -> list[Change]:
    """The puts that give a device to ``user``. The first is that of its own id."""
    keys = filter(None, (device_id(provider, token), shared_key(provider, token)))
    given = {"given": True} if is_given else {}
    return [tables.put(TOKENS_TABLE, key, compact_json({**owner_row(key, user), **given})) for key in keys]


def is_owner(rows: Mapping[str, Row], device: Device, user: str) -> bool:
    """Whether nobody else has registered ``device`` since ``user``, in any spelling."""
    found = [rows[key] for key in owner_keys(device.provider, device.token) if key in rows]
    if not found:
        return True
    latest = found[0] if len(found) == 1 else max(found, key=registered_at)
    return parse_row(latest, lambda value: value["owner"]) in (None, owner_row(latest.key, user)["owner"])


def registered_at(row: Row) -> int:
    """The timestamp of the registration that ``row`` stands for."""
    return parse_row(row, lambda value: int(value.get("registered", 0))) or row.timestamp


def put_shared_row(changes: Changes, rows: Mapping[str, Row], device: Device, user: str) -> None:
    """Puts the shared row that the registration of ``device`` has left out, unless ``rows`` has a later one."""
    key = shared_key(device.provider, device.token)
    if key is not None and (key not in rows or registered_at(rows[key]) < device.registered):
        changes.put(TOKENS_TABLE, key, {**owner_row(key, user), "registered": device.registered})
