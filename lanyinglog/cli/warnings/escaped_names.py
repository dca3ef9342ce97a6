"""Refuses a name that was typed as tables show it, where its escaped spelling is meant (`format.readable`).

A name that is in use as it was typed always passes, and so does any name of a client that may not look.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from lanyinglog.errors import BadRequest, BadTopic, Forbidden
from lanyinglog.format.readable import exact_spellings, spelling_in
from lanyinglog.format.rooms import ROOM
from lanyinglog.text.escaping import shell_word

if TYPE_CHECKING:
    from lanyinglog.client.blocking import Client


def check_topics(client: Client, *names: str | None) -> None:
    """Raises `BadTopic` for a topic or filter without messages, if its escaped spelling has some or is a room's."""

    def rights() -> Iterable[str]:
        keys = client.ask("keys")["rows"]
        return [right for key in keys for right in (*key["publish"], *key["subscribe"]) if ROOM in right]

    for name in filter(None, names):
        _check(name, lambda spelling: bool(client.topics(spelling, limit=1)), rights)


def check_key(client: Client, table: str, key: str, *, is_prefix: bool = False) -> None:
    """Raises `BadTopic` for a ``key`` that no row of ``table`` has, if its escaped spelling has one. With
    ``is_prefix``, ``key`` is the start of keys.
    """

    def exists(spelling: str) -> bool:
        rows = client.table(table).page(spelling, limit=1, linearizable=True).rows
        return bool(rows) and (is_prefix or rows[0].key == spelling)

    _check(key, exists, tuple)


def _check(typed: str, exists: Callable[[str], bool], rights: Callable[[], Iterable[str]]) -> None:
    def is_used(name: str) -> bool:
        with suppress(BadTopic, BadRequest):  # too long, once it is escaped
            return exists(name)
        return False

    if typed.isascii():
        return
    exact = None
    with suppress(Forbidden):
        if not is_used(typed):
            exact = next(filter(is_used, exact_spellings(typed)), None) or spelling_in(rights(), typed)
    if exact is not None:
        error = BadTopic(f"the names of users and rooms are escaped, so {typed} is written {shell_word(exact)}")
        error.advice = "tables show such names decoded, and --format json shows them exactly"
        raise error
