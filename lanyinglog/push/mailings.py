"""Tells the notifications of one mailing from others in their midst, such as a login code, without any mark.

A mailing's notifications share their *kind*: the category, and roughly the ``ttl`` and ``wake_after``. Kinds take turns
in the planner's group, and a mailing that waits leaves the providers' urgent queues.
"""

from __future__ import annotations

from collections.abc import Hashable
from math import frexp

import msgspec

from lanyinglog.format.notifications import Notification

_MESSAGE_BYTES_MAX = 16 << 10
"""The leader parses no larger message."""

NotificationKind = tuple[str | None, int | None, int | None]


class _KindFields(msgspec.Struct, gc=False):
    category: str | None = None
    ttl: float | None = None
    wake_after: float | None = None


class _PlannerMessage(_KindFields):
    type: str | None = None
    notification: _KindFields | None = None


_decode = msgspec.json.Decoder(_PlannerMessage).decode


def kind_of(notification: Notification | _KindFields) -> NotificationKind:
    return notification.category, _magnitude(notification.ttl), _magnitude(notification.wake_after)


def _magnitude(seconds: float | None) -> int | None:
    """Returns the binary exponent of ``seconds``, so that similar durations compare equal. A mailing that ends at a
    fixed time has another ``ttl`` in each notification.
    """
    return None if seconds is None else frexp(seconds)[1]


def kind_of_message(payload: memoryview) -> Hashable:
    """The kind of a notification or command in the planner's group. None if it is malformed."""
    if len(payload) > _MESSAGE_BYTES_MAX:
        return None
    try:
        message = _decode(payload)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None
    return hash((message.type, kind_of(message.notification or message)))  # it is kept for each queued message
