"""Audiences: named sets of users, as rows of the members table. An audience exists while it has a member.

A member's row has the ``score``, if any, and when the user ``joined``. That is true in the first row, whose own
timestamp is then the time, so that no client's clock counts. A row that replaces it has that timestamp. The member of a
row without ``joined`` has always been there.

`ALL` has no such rows. Its members are the users who have a profile or an index in the users table.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from contextlib import suppress
from decimal import Decimal
from numbers import Integral, Real
from typing import Any
from urllib.parse import unquote

from lanyinglog.errors import BadRequest
from lanyinglog.format.names import checked_name
from lanyinglog.format.notifications import compact_json, user_key
from lanyinglog.format.tables import Row, RowPage
from lanyinglog.push.names import index_key, profile_key
from lanyinglog.push.rows import parse_row, without_none

ALL = "*"
"""Stands for all users. It is no valid name, so no method that takes a name can send to them by mistake."""
_JOINS_NOW = b'{"joined":true}'
_WITHOUT_SCORE = (b"{}", _JOINS_NOW)


def check_audience(name: object) -> str:
    """Returns ``name`` if it is valid for an audience. Raises `BadRequest` otherwise."""
    return checked_name("an audience's", name)


def audience_in(value: Mapping[str, Any]) -> str | None:
    return None if value.get("audience") is None else check_audience(value["audience"])


def member_prefix(audience: str) -> str:
    return f"{audience}."


def member_key(audience: str, user: str) -> str:
    return f"{audience}.{user_key(user)}"


def after_audience(audience: str) -> str:
    """A key that sorts after all members of ``audience``, and before those of the next."""
    return f"{audience}/"


def check_score(user: str, score: object) -> float | None:
    """Returns ``score`` as a plain number, or None. Raises `BadRequest` unless it is None or a finite number."""
    if score is None:
        return None
    if isinstance(score, Real | Decimal) and not isinstance(score, bool):
        with suppress(ValueError, OverflowError):  # a signalling NaN, or a huge fraction
            if abs(number := int(score) if isinstance(score, Integral) else float(score)) < 1e300:
                return number
    raise BadRequest(f"the score of {user!r} must be a finite number, not {score!r:.99}")


def member_value(score: float | None, stored: Row | None) -> bytes | None:
    """The value that gives ``score`` to a member whose row is ``stored``, or None if that row needs no change."""
    if stored is None and score is None:
        return _JOINS_NOW
    if stored is None:
        return compact_json({"score": score, "joined": True})
    if _score_of(stored) == score:
        return None
    return compact_json(without_none(score=score, joined=joined_at(stored) or None))


def joined_at(row: Row) -> int:
    """The timestamp at which the member of ``row`` joined, or 0."""

    def parsed(value: Mapping[str, Any]) -> int:
        if value["joined"] is True:
            return row.timestamp
        return int(value["joined"])

    return parse_row(row, parsed) or 0


def member_of(row: Row) -> tuple[str, float | None] | None:
    """The user and score in a row of the members table. None if its key is no user's."""
    if (user := _user_of(row.key.partition(".")[2])) is None:
        return None
    return user, _score_of(row)


def _score_of(row: Row) -> float | None:
    if row.value in _WITHOUT_SCORE:
        return None
    return parse_row(row, _score_in)


def _user_of(key: str) -> str | None:
    user = unquote(key)
    try:
        return user if user_key(user) == key else None
    except BadRequest:
        return None


def is_known(user: str, found: Collection[str]) -> bool:
    """Whether ``user`` is one of `ALL`, given the keys that were ``found`` in the users table."""
    return profile_key(user) in found or index_key(user) in found


def known_users(page: RowPage) -> tuple[list[str], str | None]:
    """The users of `ALL` in a page of the users table, and the key after which no other page has them again."""
    parts = (row.key.partition(".") for row in page.rows)
    keys = dict.fromkeys(key for key, _, part in parts if part in ("index", "profile"))
    after = page.after
    if after is not None and (last := after.partition(".")[0]) in keys:
        after = max(after, f"{last}.profile")
    return list(filter(None, map(_user_of, keys))), after


def _score_in(value: Mapping[str, Any]) -> float | None:
    score = float(value["score"])
    return score if math.isfinite(score) else None
