"""Passes a request's W3C trace context on to the headers of its messages.

Tracing never fails a publish: an invalid context is ignored, as the standard asks, and so is one that does not fit.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.format.deletions import DeletionMessage
from lanyinglog.format.tables import Change

PARENT, STATE = "traceparent", "tracestate"
STATE_LENGTH_MAX = 512
"""What the standard asks every system to pass on."""
_OVERHEAD_BYTES, _HEADER_OVERHEAD_BYTES = 48, 10
"""Upper bounds on what encoding adds to a message, and to each of its headers."""
_HEADERS_MAX = 4_094
"""Leaves room for two more below what clients decode."""
_PARENT = re.compile(r"(?!ff)([0-9a-f]{2})-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(-[ -~]{0,200})?")
_MEMBER = re.compile(r"[a-z0-9][a-z0-9_*/@-]{0,255}=[ -+\--<>-~]{1,256}")

Item = tuple[str, bytes, bytes | None, Mapping[str, str] | None]
"""A message to publish: topic, payload, key and headers."""


def context_of(headers: Mapping[str, str]) -> dict[str, str]:
    """The valid trace context among a request's ``headers``, which may be none."""
    parent = _PARENT.fullmatch(headers.get(PARENT, ""))
    if parent is None or (parent[1] == "00" and parent[2]):
        return {}
    state = headers.get(STATE, "")
    members = [member for part in state.split(",") if (member := part.strip(" \t"))]
    is_valid = 1 <= len(members) <= 32 and len(state) <= STATE_LENGTH_MAX and all(map(_MEMBER.fullmatch, members))
    return {PARENT: parent[0]} | ({STATE: state} if is_valid else {})


def traced(items: Sequence[Item], context: Mapping[str, str]) -> Sequence[Item]:
    """The batch ``items`` with ``context``, if it has room. Changes to tables, deletions and messages with their own
    context get none.
    """
    if not context:
        return items
    changed = [_traced(item, context) for item in items]
    return changed if sum(map(_bytes_max, changed)) <= MESSAGE_BYTES_MAX else items


def _traced(item: Item, context: Mapping[str, str]) -> Item:
    topic, payload, key, headers = item
    headers = headers or {}
    if isinstance(item, Change | DeletionMessage):
        return item
    if len(headers) > _HEADERS_MAX or any(name.lower() == PARENT for name in headers):
        return item
    return topic, payload, key, {**headers, **context}


def _bytes_max(item: Item) -> int:
    topic, payload, key, headers = item
    texts = [topic, *(name + text for name, text in (headers or {}).items())]
    encoded = sum(len(text.encode(errors="replace")) + _HEADER_OVERHEAD_BYTES for text in texts)
    return _OVERHEAD_BYTES + len(payload) + len(key or b"") + encoded
