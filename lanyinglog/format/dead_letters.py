"""The rules by which dead letters are selected, and grouped by reason.

The command line applies them to the dead letters that it reads, and the leader applies them for the dashboard.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields

from lanyinglog.errors import BadRequest
from lanyinglog.format.topics import check_filter, covers

PATTERN_CHARS_MAX = 200
NO_REASON = "(no reason)"
SEQS_AT_ONCE_MAX = 1_000
"""How many dead letters one request can name. Each may take a command of its own in the log."""

_WORD = re.compile(
    r"""
    (?P<exception> ^[\w.]+(?:Error|Exception)\b )
    | (?P<status> (?: (?i:http|status|code|errno|error|answered) [ :=']{1,3} \d{1,3} | ^[345]\d\d ) (?![\w-]) )
    | [\w.+-]{1,64} @ [\w.-]+
    | [\w-]+
    """,
    re.VERBOSE | re.ASCII,  # Chinese has no spaces around an id
)
_SIGN_OF_ID = re.compile(r"[0-9@]")
_JOINED_IDS = re.compile(r"\*(?:(?:[.:,]|, )\*)+")


def pattern_of(reason: str) -> str:
    """Masks the ids in ``reason``, so that the reasons of one cause are equal: ``order 4711 lacks vat`` becomes ``order
    * lacks vat``.

    Email addresses and words with a digit are taken for ids, except an exception's name and a status such as
    ``HTTP 503``. Quotes make no id, because ``KeyError: 'vat'`` and ``KeyError: 'iban'`` have different causes.
    The result is one printable line, so it can be copied from a terminal.
    """
    line = " ".join(reason.split())
    if not line.isprintable():
        line = "".join(filter(str.isprintable, line))
    pattern = _JOINED_IDS.sub("*", _WORD.sub(_masked, line))
    return pattern[:PATTERN_CHARS_MAX].strip() or NO_REASON


def _masked(word: re.Match[str]) -> str:
    if word["exception"] or word["status"]:
        return word[0]
    if _SIGN_OF_ID.search(word[0]):
        return "*"
    return word[0]


def reason_in(headers: Mapping[str, str]) -> str:
    return headers.get("dead-reason", "")


def origin_in(headers: Mapping[str, str]) -> tuple[str, int]:
    """The topic and seq of the message that the dead letter with ``headers`` is a copy of."""
    return headers.get("dead-topic", ""), int(headers.get("dead-seq", 0))


@dataclass(frozen=True, slots=True, kw_only=True)
class LetterFilter:
    """Matches the dead letters that meet all conditions which are not None. Raises `BadRequest` or `BadTopic`."""

    reason: str | None = None
    """A part of the reason."""
    pattern: str | None = None
    """The whole result of `pattern_of`."""
    topic: str | None = None
    """A filter for the original topic."""
    key: str | None = None
    since_ns: int | None = None
    until_ns: int | None = None
    """Both times are compared with the dead letter's own timestamp. This one is exclusive."""

    def __post_init__(self) -> None:
        for condition in fields(self):
            if getattr(self, condition.name) == "":  # such as an unset variable of a script
                raise BadRequest(f"an empty {condition.name} selects no dead letter: give a value, or leave it out")
        if self.topic is not None:
            check_filter(self.topic)

    @property
    def has_conditions(self) -> bool:
        return self != LetterFilter()

    def matches(self, headers: Mapping[str, str], key: bytes | None, timestamp: int) -> bool:
        if self.since_ns is not None and timestamp < self.since_ns:
            return False
        if self.until_ns is not None and timestamp >= self.until_ns:
            return False
        if self.key is not None and key != self.key.encode():
            return False
        if self.topic is not None and not covers(self.topic, headers.get("dead-topic", "")):
            return False
        if self.reason is not None and self.reason not in reason_in(headers):
            return False
        return self.pattern is None or self.pattern == pattern_of(reason_in(headers))
