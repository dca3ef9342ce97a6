"""Wakes: requests to wake the devices of some users, if the rules allow it. The limiter takes them, by shard."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

import msgspec
from msgspec import structs

from lanyinglog.format.notifications import Notification, check_id, compact_json, created_at, user_key
from lanyinglog.push.audiences import audience_in
from lanyinglog.push.names import WAKE_TOPIC, shard_key
from lanyinglog.push.notifications.receipts import variant_in
from lanyinglog.push.rows import clip, optional_text, without_none
from lanyinglog.push.timers import set_timer
from lanyinglog.push.transaction import Changes, PushMessage

USERS_MAX = 100
"""In one message."""


class Wake(msgspec.Struct, frozen=True):
    """A request to wake the devices of ``users`` for one notification.

    ``note`` is for `why`, such as the reason for this hour or variant. ``delayed``, ``overdue`` and ``audience`` are as
    in `SendJob`.
    """

    id: str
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

    def to_json(self) -> dict[str, Any]:
        return without_none(
            id=self.id,
            notification=self.notification.to_json(),
            users=self.users,
            broadcast=self.broadcast or None,
            variant=self.variant,
            note=self.note and clip(self.note),
            delayed=self.delayed or None,
            overdue=self.overdue or None,
            audience=self.audience,
        )

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        users = value["users"]
        if not isinstance(users, list) or len(users) > USERS_MAX or not all(map(user_key, users)):
            raise ValueError(f"users must be a list of up to {USERS_MAX} names")
        return cls(
            check_id(value["id"]),
            Notification.from_json(value["notification"]),
            tuple(users),
            bool(value.get("broadcast")),
            variant_in(value),
            optional_text(value.get("note")),
            bool(value.get("delayed")),
            bool(value.get("overdue")),
            audience_in(value),
        )


def wake_users(changes: Changes, wake: Wake, *, at: float | None = None) -> None:
    """Sends ``wake``, which may have any number of users, to the limiter: now, or at the time ``at``."""
    by_shard: dict[bytes, list[str]] = {}
    for user in wake.users:
        by_shard.setdefault(shard_key(user), []).append(user)
    value = structs.replace(wake, delayed=wake.delayed or at is not None).to_json()
    for shard, users in by_shard.items():
        for start in range(0, len(users), USERS_MAX):
            message = PushMessage(WAKE_TOPIC, compact_json(value | {"users": users[start : start + USERS_MAX]}), shard)
            if at is None:
                changes.add(message)
            else:
                set_timer(changes, at, message)


def counts_deletion(user: str) -> PushMessage:
    """Returns the message that asks the limiter, as their only writer, to delete the counts of ``user``."""
    return PushMessage(WAKE_TOPIC, compact_json({"forget": user}), shard_key(user))
