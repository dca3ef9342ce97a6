"""The rows that a step needs, so that pure code can name them before any is read."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Protocol

from lanyinglog.format.notifications import Notification
from lanyinglog.format.tables import Row
from lanyinglog.push.audiences import member_key
from lanyinglog.push.names import (
    MEMBERS_TABLE,
    SETUP_TABLE,
    WITHDRAWN_TABLE,
    cancel_key,
    category_keys,
    replaced_key,
    template_key,
    withdrawn_key,
)

RowsByTable = Mapping[str, Mapping[str, Row]]
"""For each table, the rows that were found, by key. It has an empty mapping for any other table."""


class LoggedMessage(Protocol):
    """The fields of a consumer's job that the planner and the limiter read."""

    seq: int
    timestamp: int
    topic: str
    key: bytes | None
    payload: bytes


class RowKeys(defaultdict[str, set[str]]):
    """The keys of the rows to read, by table."""

    def __init__(self) -> None:
        super().__init__(set)

    def add_rules(self, notification: Notification, *, broadcast_id: str | None = None) -> None:
        """Adds the rows that say whether ``notification`` may be sent, and its template."""
        if notification.template is not None:
            self[SETUP_TABLE].add(template_key(notification.template))
        if notification.category is not None:
            self[SETUP_TABLE].update(category_keys(notification.category))
        if broadcast_id is not None:
            self[SETUP_TABLE].add(cancel_key(broadcast_id))
            if notification.collapse is not None:
                self[SETUP_TABLE].add(replaced_key(broadcast_id))

    def add_withdrawals(self, id: str, users: Iterable[str]) -> None:
        """Adds the rows that say whether the notification ``id`` has been withdrawn from ``users``."""
        self[WITHDRAWN_TABLE].update(withdrawn_key(user, id) for user in users)

    def add_members(self, audience: str | None, users: Iterable[str]) -> None:
        if audience is not None:
            self[MEMBERS_TABLE].update(member_key(audience, user) for user in users)
