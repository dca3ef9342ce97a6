"""The id of a delayed message as text, and what a cancellation reports."""

from __future__ import annotations

import re
from enum import StrEnum

from lanyinglog.errors import BadRequest
from lanyinglog.format.per_log import MAIN

ID_PATTERN = "^([A-Za-z0-9_.-]{1,80}:)?[0-7][0-9a-f]{15}[0-7][0-9a-f]{15}$"
"""The due time (ns) and the number that the client chose. So ids sort by due time, and need no index.

Outside main, clients put the name of the log in front: ``quotes:18f0...``.
"""


class CancelOutcome(StrEnum):
    """What has become of a delayed message that somebody tried to cancel."""

    CANCELLED = "cancelled"
    """It is never published, because of this cancellation or an earlier one."""
    PUBLISHED = "published"
    """It was published before the cancellation arrived."""
    UNKNOWN = "unknown"
    """It is not pending, and the log does not remember it: the id is wrong, or the message ended long ago."""


def delayed_id(due_ns: int, number: int) -> str:
    return f"{due_ns:016x}{number:016x}"


def with_log(id: str, log: str) -> str:
    """The id that clients show for the message that ``log`` knows as ``id``."""
    return id if log == MAIN else f"{log}:{id}"


def split_delayed_id(text: str) -> tuple[str, str]:
    """Splits a delayed message's id, as clients show it, into the id within its log, and that log.

    Raises `BadRequest`.
    """
    log, _, id = check_delayed_id(text).rpartition(":")
    return id, log or MAIN


def check_delayed_id(text: str) -> str:
    """Returns ``text`` if it can be the id of a delayed message. Raises `BadRequest` otherwise."""
    if not isinstance(text, str) or not re.fullmatch(ID_PATTERN, text):
        raise BadRequest(f"{text!r:.99} is not the id of a delayed message, which has 32 hexadecimal digits")
    return text
