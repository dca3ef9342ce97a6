"""Fits a notification's texts and keys to a maker's limits."""

from __future__ import annotations

import unicodedata
import zlib
from collections.abc import Callable
from urllib.parse import quote

from lanyinglog.push.providers.base import PushContent

_ELLIPSIS = "…"
_JOINER = "\u200d"


def java_length(text: str) -> int:
    """The length of ``text`` in UTF-16 units. The makers' SDKs count as Java does, for which most emoji are two
    characters.
    """
    return len(text.encode("utf-16-le")) // 2


def width(text: str) -> int:
    """The length of ``text`` as vivo counts it: whatever is not ASCII counts twice."""
    return 2 * java_length(text) - sum(map(str.isascii, text))


def cut(text: str, most: int, measure: Callable[[str], int] = java_length) -> str:
    """``text``, or as many of its characters as fit into ``most`` with an ellipsis."""
    if measure(text) <= most:
        return text
    end = most
    while measure(text[:end] + _ELLIPSIS) > most:
        end -= 1
    return text[: next((at for at in range(end, 0, -1) if _is_boundary(text, at)), end)] + _ELLIPSIS


def _is_boundary(text: str, at: int) -> bool:
    """Whether ``text`` may be cut before the index ``at``: not before an accent or a skin tone, nor within a joined
    emoji or a flag.
    """
    before, after = text[at - 1], text[at]
    if _JOINER in (before, after) or unicodedata.category(after)[0] == "M" or "\U0001f3fb" <= after <= "\U0001f3ff":
        return False
    start = at
    while start and _is_half_of_flag(text[start - 1]):
        start -= 1
    return not (_is_half_of_flag(after) and (at - start) % 2)


def _is_half_of_flag(character: str) -> bool:
    return "\U0001f1e6" <= character <= "\U0001f1ff"


def body_of(content: PushContent) -> str:
    """The body of ``content``, or the start of its title if the body is blank. Every maker requires a body."""
    return content.body if content.body.strip() else cut(content.title, 100)


def sound_path(content: PushContent) -> str | None:
    """The path of the sound among the app's resources, whose names have no extension. None for the default sound."""
    name = (content.sound or "default").partition(".")[0]
    return None if name == "default" else f"/raw/{quote(name, safe='')}"


def notify_id(content: PushContent) -> int:
    """Hashes the collapse key, or else the id, to a positive 31-bit number. A later notification with the same number
    replaces this one on the screen.
    """
    return zlib.crc32((content.collapse or content.id).encode()) >> 1 or 1
