"""Rejects topics, filters, groups and rows' keys in a URL whose user name is wrongly escaped.

`topic_token` and URLs both escape with ``%``. A URL is decoded once, so a user name pasted into one loses its escapes:
``user.anna%2Eb.inbox`` becomes ``user.anna.b.inbox``, which belongs to anna. The correct spelling is encoded twice,
``anna%252Eb``. This module never reinterprets a URL: it rejects a doubtful one and suggests the correct spelling.

`parse_name` needs only the text. `UserNames` knows from the keys which tokens are user names, so it can distinguish
``user.J%C3%B6rg.inbox``, which no user reads, from ``menu.caf%C3%A9``, which is correct.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal, NamedTuple
from urllib.parse import quote, unquote

from lanyinglog.access.rights import Rights
from lanyinglog.errors import BadTopic
from lanyinglog.format.rooms import ROOMS_TABLE
from lanyinglog.format.routes import MAIN
from lanyinglog.format.tables import KeySet, allowed_keys, covers_table
from lanyinglog.format.topics import check_topic, covers, topic_token
from lanyinglog.machine.tokens.key import USER
from lanyinglog.session.context import ServerContext

_WILDCARDS = ("*", ">")
_PLAIN = re.compile(r"[A-Za-z0-9_-]*|[*>]|%2[Aa]|%3[Ee]")
"""Most tokens are written like this, and can't be misread."""
_ESCAPED_DOT = re.compile(r"%2[Ee]")
_ROOM = re.compile(r"\{room(:[^}]*)?\}")


NameKind = Literal["topic", "group", "key"]


class Name(NamedTuple):
    """A topic, filter, group or row's key as it is ``written`` in a URL, before it is decoded."""

    parameter: str
    written: str
    kind: NameKind


def parse_name(name: Name, decoded: str, parse: Callable[[str], str]) -> str:
    """Returns ``parse(decoded)``. If the name seems to contain a user name, `BadTopic` suggests the right spelling."""
    tokens = name.written.split(".")
    # Some encoders escape every dot, which is right. None escapes only some of them.
    if len(tokens) > 1 and _ESCAPED_DOT.search(name.written):
        right = ".".join(_for_url(unquote(token)) if _ESCAPED_DOT.search(token) else token for token in tokens)
        raise BadTopic(
            f"the {name.parameter} has %2E, which a URL decodes to a dot, so it would be {decoded!r:.300}:"
            f" write {right:.999} if %2E is part of a user's name, and a plain dot if not"
        )
    try:
        return parse(decoded)
    except BadTopic as error:
        raise BadTopic(error.message + _hint(name.written, decoded, parse)) from None


def _hint(written: str, decoded: str, parse: Callable[[str], str]) -> str:
    """How to write an invalid name, if decoding has made it so."""
    if "+" in written and "+" not in decoded:
        return "; a + in a query stands for a space: write %2B, or %252B in a user's name"
    *tokens, last = written.split(".")
    ends_filter = last == "%3E" and _accepts(parse, ">")
    quoted = [quote(token) if _is_user(token) else token for token in (*tokens, last)]
    right = ".".join(quoted[:-1]) + ".%3E" if ends_filter else ".".join(quoted)
    return f"; if it contains a user's name, write {right}" if _accepts(parse, unquote(right)) else ""


def _accepts(parse: Callable[[str], str], text: str) -> bool:
    try:
        parse(text)
    except BadTopic:
        return False
    return True


def _is_user(token: str) -> bool:
    """Whether `topic_token` returns ``token`` for some name."""
    return bool(token) and topic_token(unquote(token)) == token


def _for_url(user: str) -> str:
    return quote(topic_token(user))


@dataclass(frozen=True, slots=True)
class _Pattern:
    """A key's filter, cut at a ``{sub}``. ``prefix`` and ``suffix`` are the rest of the token that has it."""

    text: str
    before: Sequence[str]
    prefix: str
    suffix: str
    after: Sequence[str]

    def stray(self, tokens: Sequence[str]) -> int | None:
        """The index of the first of ``tokens`` that has a user's name without its escapes, if there is one."""
        at = len(self.before)
        if len(tokens) <= at or not all(map(_fits, self.before, tokens)):
            return None
        token = tokens[at]
        if token in _WILDCARDS or not token.startswith(self.prefix):
            return None
        user = token.removeprefix(self.prefix).removesuffix(self.suffix)
        if user and token.endswith(self.suffix) and not _is_user(user) and self._may_end_with(tokens[at + 1 :]):
            return at
        # Python's requests decodes %2E before it sends a URL, which spreads an e-mail address over several tokens.
        return next((index for index in range(at, len(tokens) - 1) if "@" in tokens[index]), None)

    def _may_end_with(self, tokens: Sequence[str]) -> bool:
        is_open = ">" in self.after or ">" in tokens
        return (is_open or len(tokens) == len(self.after)) and all(map(_fits, self.after, tokens))


def _fits(wanted: str, token: str) -> bool:
    return wanted == token or wanted in _WILDCARDS or token in _WILDCARDS or USER in wanted


def _patterns(text: str, has_rooms: bool = False) -> list[_Pattern]:
    """Returns a pattern for each token of the filter ``text`` that has ``{sub}``, or with ``has_rooms`` ``{room}``.

    A room's name is escaped as a user's is, so one kind of pattern serves both.
    """
    tokens = (_ROOM.sub(USER, text) if has_rooms else text).split(".")
    return [
        _Pattern(text, tokens[:at], token.partition(USER)[0], token.rpartition(USER)[2], tokens[at + 1 :])
        for at, token in enumerate(tokens)
        if USER in token
    ]


class UserNames:
    """Checks names against the positions at which the keys of a log have ``{sub}`` or ``{room}``."""

    def __init__(self, server: ServerContext) -> None:
        self._reader, self._logs = server.reader, server.logs
        self._seen: tuple[object, int] | None = None
        self._of_topics: list[_Pattern] = []
        self._of_groups: list[_Pattern] = []
        self._of_tables: list[tuple[str, _Pattern]] = []
        self._literals: set[str] = set()

    def _refresh(self) -> None:
        access = self._reader.access
        if self._seen != (access, access.changes):
            self._seen = access, access.changes
            topics = {text for key in access.keys.values() for text in (*key.publish, *key.subscribe)}
            groups = {text for key in access.keys.values() for text in key.groups}
            rooms = {str(right) for key in access.keys.values() for right in key.room_rights()}
            self._of_topics = [pattern for text in sorted(topics) for pattern in _patterns(text, text in rooms)]
            self._of_groups = [pattern for text in sorted(groups) if USER in text for pattern in _patterns(text)]
            rights = {right for key in access.keys.values() for right in (*key.table_read, *key.table_write)}
            rows = sorted(right.partition(":")[::2] for right in rights)
            self._of_tables = [  # a right to a key covers the keys that continue it
                (table, replace(pattern, text=f"{table}:{text}"))
                for table, text in rows
                for pattern in _patterns(f"{text.removesuffix('.')}.>", f"{table}:{text}" in rooms)
            ]
            texts = topics | groups | {text for _, text in rows}
            self._literals = {token for text in texts for token in text.split(".")}

    async def check(self, name: Name, rights: Rights, table: str = "") -> None:
        """Raises `BadTopic` if the token of ``name`` at a ``{sub}`` position could match no user's rights.

        The name is accepted if it looks intended: a key lists it literally, it exists, or it is below the caller's own
        name. ``table`` is the table of a row's key.
        """
        written = name.written.split(".")
        if table == ROOMS_TABLE or all(map(_PLAIN.fullmatch, written)):  # the keys of memberships have no escapes
            return
        self._refresh()
        tokens = [unquote(token) for token in written]
        own = topic_token(rights.user) if rights.user else None
        of_table = [pattern for tables, pattern in self._of_tables if table and covers_table(tables, table)]
        for pattern in {"topic": self._of_topics, "group": self._of_groups, "key": of_table}[name.kind]:
            stray, at = pattern.stray(tokens), len(pattern.before)
            if stray is None or tokens[stray] in self._literals or tokens[at] == own:
                continue
            exists = partial(self._has_rows, table) if table else partial(self._exists, name)
            if "." in tokens[stray] or not await exists(tokens, stray, rights):
                raise _misspelt(name, pattern, tokens, stray)
            return

    async def _has_rows(self, table: str, tokens: Sequence[str], stray: int, rights: Rights) -> bool:
        """Whether ``table`` has a row whose key begins with ``tokens`` up to the index ``stray``. Callers without
        rights to it don't learn that.
        """
        start = ".".join(tokens[: stray + 1]).encode()
        if not (rights.everywhere or allowed_keys((*rights.table_read, *rights.table_write), table).has(start)):
            return False
        page = await self._reader.tables.scan(table, KeySet((start + b"\0", start + b".")), after=b"", limit=1)
        return bool(page.rows)

    async def _exists(self, name: Name, tokens: Sequence[str], stray: int, rights: Rights) -> bool:
        """Whether the group exists, or a topic that begins like it. Callers without rights to it don't learn that."""
        whole, start = ".".join(tokens), ".".join(tokens[: stray + 1])
        allowed = rights.groups if name.kind == "group" else (*rights.publish, *rights.subscribe)
        if not (rights.everywhere or any(covers(filter, whole) for filter in allowed)):
            return False
        try:
            filters = [] if name.kind == "group" else [check_topic(start), f"{start}.>"]
        except BadTopic:
            return False
        for log in self._reader.routes.logs_of(filters) if filters else self._reader.routes.names:
            with ExitStack() as stack:
                reader = self._reader
                if log != MAIN:
                    reader = (await stack.enter_context(self._logs.lease(log)).opened()).reader
                if await reader.seq_of_last(filters, 1) is not None if filters else whole in reader.group_table:
                    return True
        return False


def _misspelt(name: Name, pattern: _Pattern, tokens: Sequence[str], stray: int) -> BadTopic:
    at = len(pattern.before)
    user = tokens[at].removeprefix(pattern.prefix).removesuffix(pattern.suffix)
    if stray > at or ("@" in user and "." not in user and stray < len(tokens) - 1):  # its end is unknown
        exact, right = "", "an e-mail address like a.b@shop.example as a%252Eb%2540shop%252Eexample"
    else:
        written = name.written.split(".")
        written[at] = quote(pattern.prefix) + _for_url(user) + quote(pattern.suffix)
        right = ".".join(written)
        exact = f", which gives {unquote(right)},"
    whose = "room" if _ROOM.search(pattern.text.split(".")[at]) else "user"
    return BadTopic(
        f"the {name.parameter} decodes to {'.'.join(tokens)!r}, which misses the {whose} in {pattern.text!r}:"
        f" a {whose}'s name is escaped by topic_token{exact} and once more for the URL, so write {right}"
    )
