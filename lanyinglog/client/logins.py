"""`Logins`, which is ``client.logins``: the user names and passwords of MQTT clients."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Literal, NamedTuple

import anyio.to_thread

from lanyinglog.errors import BadRequest
from lanyinglog.format.logins import LOGINS_AT_ONCE_MAX, encode_password, parse_password_file
from lanyinglog.format.rooms import check_user

Cost = Literal["low", "high"]


class LoginInfo(NamedTuple):
    """An MQTT login, as `Logins.list` returns it."""

    name: str
    """The user name."""
    key: str
    """The name of the signing key whose rights the login has."""
    in_topics: str
    """The user name as it is spelled in topics, which is what ``{sub}`` stands for."""
    cost: str
    """The cost of checking its password: ``low``, ``high``, or ``minimal`` for one that the cluster has generated."""
    imported: str | None
    """The algorithm of a hash that was imported from Mosquitto, or None."""


class ImportedLogins(NamedTuple):
    """The result of `Logins.import_mosquitto`."""

    imported: int
    """The number of logins in the file."""
    replaced: int
    """How many of them existed before."""


class Logins:
    """Manages the user names and passwords of MQTT clients. Logins have the rights of their key. All methods need the
    right ``admin``. See docs/mqtt.md.
    """

    def __init__(self, ask: Callable[..., Awaitable[dict[str, Any]]]) -> None:
        self._ask = ask

    async def add(self, name: str, *, key: str, password: str | None = None, cost: Cost | None = None) -> str:
        """Creates or replaces a login, and returns its password. Without ``password``, the cluster generates one."""
        if password is not None:
            encode_password(password)
        row = await self._ask("login_set", name=check_user(name), key=key, password=password, cost=cost)
        return password or str(row["password"])

    async def remove(self, name: str) -> bool:
        """Removes a login, which ends its connections. Returns whether there was one."""
        return bool((await self._ask("login_remove", name=check_user(name)))["found"])

    async def list(self, *, key: str | None = None) -> tuple[LoginInfo, ...]:
        """All logins, or those of ``key``, by name."""
        rows = (await self._ask("logins", key=key))["rows"]
        return tuple(LoginInfo(*map(row.get, LoginInfo._fields)) for row in rows)

    async def import_mosquitto(
        self, text: str, *, key: str, plain: bool = False, cost: Cost | None = None
    ) -> ImportedLogins:
        """Creates or replaces the logins of Mosquitto's password file ``text``. With ``plain``, it has no hashes.

        A bad line raises `BadRequest` before anything changes. After any other error, repeat the call.
        """
        found = [*(await anyio.to_thread.run_sync(lambda: parse_password_file(text, plain=plain))).items()]
        at_once, replaced = LOGINS_AT_ONCE_MAX // (5 if cost == "high" else 1), 0
        for at in range(0, len(found), at_once):
            part = dict(found[at : at + at_once])
            replaced += (await self._ask("login_import", key=key, logins=part, plain=plain, cost=cost))["replaced"]
        return ImportedLogins(len(found), replaced)


async def forget_login(logins: Logins, user: str) -> None:
    """Removes the MQTT login of ``user``, and only logs it if that is refused.

    Forgetting a user does not need the right ``admin``, so it must not fail without it.
    """
    try:
        await logins.remove(user)
    except BadRequest as error:
        logging.getLogger("lanyinglog").info("%r keeps any MQTT login: %s", user, error.message)
