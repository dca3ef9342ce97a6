"""Decides whether an app may register an OpenID. That names a person for good, and others may know it."""

from __future__ import annotations

from typing import NamedTuple

from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.errors import Forbidden
from lanyinglog.format.conditions import Condition
from lanyinglog.push.http import json_object
from lanyinglog.push.names import SETUP_TABLE, TOKENS_TABLE
from lanyinglog.push.notifications.profiles import device_id, owner_row
from lanyinglog.push.providers.rows import BACKEND_ONLY, provider_key


class Claim(NamedTuple):
    """Whether a registration counts as a backend's, and the conditions under which it may be stored."""

    is_given: bool
    conditions: tuple[Condition, ...] = ()


async def claim_of_app(client: LogAccess, user: str, provider: str, openid: str) -> Claim:
    """Returns the `Claim` under which an app may register ``openid`` for ``user``, or raises `Forbidden`.

    It must be the user's already. Only with ``--no-backend-only`` may an app take any that no backend has given.
    """
    key = device_id(provider, openid)
    row = await client.table(TOKENS_TABLE).get(key, linearizable=True)
    known = json_object(row.value) if row else {}
    if known.get("owner") == owner_row(key, user)["owner"]:
        return Claim(bool(known.get("given")))
    announced = await client.table(SETUP_TABLE).get(provider_key(provider), linearizable=False)
    may_take = announced is not None and json_object(announced.value).get(BACKEND_ONLY) == "no"
    if known.get("given") or not may_take:
        refusal = Forbidden("only the backend can give this OpenID to this user")
        refusal.advice = "register it in the backend, after WeChat's code2Session has named it"
        raise refusal
    return Claim(False, (Condition.row(TOKENS_TABLE, key, row.seq if row else 0),))
