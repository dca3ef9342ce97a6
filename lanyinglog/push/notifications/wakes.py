"""Wakes: requests to wake the devices of some users, if the rules allow it. The limiter takes them, by shard."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

import msgspec
from msgspec import structs

from lanyinglog.format.notifications import Notification, compact_json, created_at, user_key
from lanyinglog.push.audiences import audience_in
from lanyinglog.push.names import WAKE_TOPIC, shard_key
from lanyinglog.push.rows import NotificationId, clip, encode_json, with_notification
from lanyinglog.push.timers import set_timer
from lanyinglog.push.transaction import Changes, PushMessage

USERS_MAX = 100
"""In one message."""


class Wake(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request to wake the devices of ``users`` for one notification.

    ``note`` is for `why`, such as the reason for this hour or variant. ``delayed``, ``overdue`` and ``audience`` are as
    in `SendJob`.
    """

    id: NotificationId
    notification: Notification
    users: tuple[str, ...]
    broadcast: bool = False
    variant: int | None = None
    note: str | None = None
    delayed: bool = False
    overdue: bool = False
    audience: str | None = None

    @property
    def expires_at(self) -> float:
        return created_at(self.id) + self.notification.ttl_s

    @property
    def may_be_outdated(self) -> bool:
        """Whether the user's index must be read, so that the cap is not spent on what is read or replaced."""
        return self.delayed or self.broadcast or (self.notification.collapse is not None and not self.overdue)

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        """Reads a wake from the JSON of its message. Raises one of `rows.MALFORMED`."""
        wake = with_notification(value, cls)
        if len(wake.users) > USERS_MAX or not all(map(user_key, wake.users)):
            raise ValueError(f"users must be a list of up to {USERS_MAX} names")
        audience_in(value)
        return wake


def wake_users(changes: Changes, wake: Wake, *, at: float | None = None) -> dict[str, str]:
    """Sends ``wake``, which may have any number of users, to the limiter: now, or at the time ``at``.

    With ``at``, it returns the key of each user's timer.
    """
    timers: dict[str, str] = {}
    by_shard: dict[bytes, list[str]] = {}
    for user in wake.users:
        by_shard.setdefault(shard_key(user), []).append(user)
    is_delayed, note = wake.delayed or at is not None, wake.note and clip(wake.note)
    stored = structs.replace(wake, notification=wake.notification.to_json(), note=note, delayed=is_delayed)
    for shard, users in by_shard.items():
        for start in range(0, len(users), USERS_MAX):
            part = structs.replace(stored, users=users[start : start + USERS_MAX])
            message = PushMessage(WAKE_TOPIC, encode_json(part), shard)
            if at is None:
                changes.add(message)
            else:
                timers |= dict.fromkeys(part.users, set_timer(changes, at, message))
    return timers


def counts_deletion(user: str) -> PushMessage:
    """Returns the message that asks the limiter, as their only writer, to delete the counts of ``user``."""
    return PushMessage(WAKE_TOPIC, compact_json({"forget": user}), shard_key(user))
