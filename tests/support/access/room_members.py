"""The rights of a member of a room."""

from __future__ import annotations

from dataclasses import replace

from lanyinglog.access.memberships import ListedRooms
from lanyinglog.access.rights import Rights, Token
from lanyinglog.errors import Forbidden
from lanyinglog.machine.tokens.key import Key


def rights(user: str, key: Key, **narrower: tuple[str, ...]) -> Rights:
    return Rights.of(Token("web", user, 0, 1, **narrower), key)


def is_allowed(check, *arguments) -> bool:
    try:
        check(*arguments)
    except Forbidden:
        return False
    return True


def member_of_7b(**claims: tuple[str, ...]) -> Rights:
    """Each kind of right names other topics or tables."""
    key = Key(
        "public",
        publish=("asks.{room}",),
        subscribe=("news.{room}",),
        table_read=("scores:{room}",),
        table_write=("votes:{room}", "push.rooms:{room:teacher}"),
        rooms=True,
    )
    return replace(rights("ben", key, **claims), rooms=ListedRooms({"7b": ""}))
