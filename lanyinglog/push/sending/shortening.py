"""Shortens what a device gets, after its provider has refused it as too large. The inbox keeps the whole."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from lanyinglog.push.providers.base import PushContent

SIZES = (2_800, 1_500)
"""Bytes of JSON. Mozilla passes a message for Android to FCM as base64, which leaves about 2,900. FCM passes ``data``
to Apple as text within JSON, where escapes may double its size."""
TEXT_BYTES_MIN = 200
"""Of title and body. With both, id, category and collapse key, it stays below the last size, unless it is escaped."""
_ELLIPSIS = "…"


def shorter_versions(content: PushContent) -> Iterator[PushContent]:
    """Yields shortened versions of ``content`` to try, each smaller than the one before. A silent notification has no
    text to cut.
    """
    if content.silent:
        return
    whole = content
    for size in SIZES:
        if len(content.as_json) > size:
            yield (content := _shortened(whole, size))


def _shortened(content: PushContent, size: int) -> PushContent:
    """Shortens ``content`` to ``size`` bytes of JSON by cutting its texts. If that is not enough, other fields are left
    out whole, because a part of them is no use.
    """
    content = replace(content, truncated=True)
    plain = replace(content, image=None, actions=())
    without_data = (replace(content, data=None), replace(plain, data=None), replace(plain, data=None, url=None))
    for rest in (content, plain, *without_data):
        if len((cut := _with_texts_cut(rest, size, TEXT_BYTES_MIN)).as_json) <= size:
            return cut
    return _with_texts_cut(cut, size, 1)


def _with_texts_cut(content: PushContent, size: int, bytes_min: int) -> PushContent:
    content = replace(content, body=_cut(content.body, len(content.as_json) - size, bytes_min))
    return replace(content, title=_cut(content.title, len(content.as_json) - size, bytes_min))


def _cut(text: str, excess: int, bytes_min: int) -> str:
    encoded, mark = text.encode(), len(_ELLIPSIS.encode())
    kept = max(len(encoded) - excess - mark, bytes_min)
    return text if excess <= 0 or kept + mark >= len(encoded) else encoded[:kept].decode(errors="ignore") + _ELLIPSIS
