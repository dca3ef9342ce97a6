"""Rejects topics, filters, groups and rows' keys in a URL whose user name is wrongly escaped.

`topic_token` and URLs both escape with ``%``. A URL is decoded once, so a user name pasted into one loses its escapes:
``user.anna%2Eb.inbox`` becomes ``user.anna.b.inbox``, which belongs to anna. The correct spelling is encoded twice,
``anna%252Eb``. This module never reinterprets a URL: it rejects a doubtful one and suggests the correct spelling.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from urllib.parse import quote, unquote

from lanyinglog.errors import BadTopic
from lanyinglog.format.topics import check_published, topic_token

_ESCAPED_DOT = re.compile(r"%2[Ee]")


def parse_name(parameter: str, written: str, decoded: str, parse: Callable[[str], str], *, is_key: bool) -> str:
    """Returns ``parse(decoded)``, or raises `BadTopic` with the right spelling if ``written`` has lost the escapes of a
    user's name. ``written`` is the value of ``parameter`` as the URL has it.
    """
    tokens = written.split(".")
    # Some encoders escape every dot, which is right. None escapes only some of them.
    # A row's key is often just a user's name, though, and anna may read the row anna.b.
    if (is_key or len(tokens) > 1) and _ESCAPED_DOT.search(written):
        right = ".".join(_for_url(unquote(token)) if _ESCAPED_DOT.search(token) else token for token in tokens)
        raise BadTopic(
            f"the {parameter} has %2E, which a URL decodes to a dot, so it would be {decoded!r:.300}:"
            f" write {right:.999} if %2E is part of a user's name, and a plain dot if not"
        )
    # Python's requests turns %2E into a dot before it sends a URL, so anna would get what is for anna.b@shop.example.
    if parse is check_published and "." in written.partition("%40")[2]:
        raise BadTopic(
            f"the {parameter} has %40 before a dot, so it would be {decoded!r:.300}: write a user like a.b@shop.example"
            " as a%252Eb%2540shop%252Eexample, and a plain @ if it is no user's name"
        )
    try:
        return parse(decoded)
    except BadTopic as error:
        raise BadTopic(error.message + _hint(written, decoded, parse)) from None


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
