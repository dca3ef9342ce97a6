"""Receipts: public messages that say what became of a notification, for a user or for one device."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from lanyinglog.format.notifications import user_key
from lanyinglog.push.names import RECEIPTS_TOPIC
from lanyinglog.push.rows import NotificationId, Seconds, clip, encode_json
from lanyinglog.push.transaction import Changes, PushMessage


class ReceiptStatus(StrEnum):
    """What became of a notification. *Sent* means that the provider took it. *Delivered* and *opened* come from the
    app, once for each user.
    """

    SENT = "sent"
    DELIVERED = "delivered"
    OPENED = "opened"
    SKIPPED = "skipped"
    FAILED = "failed"
    EXPIRED = "expired"


class Receipt(msgspec.Struct, frozen=True, omit_defaults=True):
    """What became of a notification, as one message of `RECEIPTS_TOPIC`.

    ``at`` is in seconds. Without ``device``, it is about all of the user's devices. ``action`` is the id of the button
    with which the user has opened it.
    """

    id: NotificationId
    user: str
    status: ReceiptStatus
    at: Seconds
    reason: str | None = None
    provider: str | None = None
    device: str | None = None
    broadcast: bool = False
    variant: int | None = None
    action: str | None = None

    def add_to(self, changes: Changes) -> bytes:
        """Adds the receipt's message to ``changes``, and returns its payload."""
        payload = encode_json(
            msgspec.structs.replace(self, at=round(self.at, 3), reason=self.reason and clip(self.reason))
        )
        changes.add(PushMessage(RECEIPTS_TOPIC, payload, user_key(self.user).encode()))
        return payload
