"""Commands: every change to a user's rows, other than a new notification, as a message for the planner.

Tables have no compare-and-set, so nobody else writes those rows. Commands have the same key as the user's
notifications, and so the planner sees all of them in the order of the log.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any

from lanyinglog.format.notifications import compact_json, user_key
from lanyinglog.push.names import COMMANDS_TOPIC, VISITS_TOPIC
from lanyinglog.push.rows import encode_json, without_none
from lanyinglog.push.transaction import PushMessage


class CommandType(StrEnum):
    """The ``type`` of a command. docs/internals/push.md lists the fields of each."""

    REGISTER = "register"
    IMPORT = "import"
    UNREGISTER = "unregister"
    UNREGISTER_ALL = "unregister_all"
    SUSPEND = "suspend"
    PREFER = "prefer"
    REPORT = "report"
    RECORD = "record"
    WAKE = "wake"
    TIMER = "timer"
    EXPIRE = "expire"
    EXPIRE_TOKEN = "expire_token"
    FORGET = "forget"


def command(type: CommandType, user: str, **fields: Any) -> PushMessage:
    key = user_key(user).encode()
    return PushMessage(COMMANDS_TOPIC, compact_json(without_none(type=type, user=user, **fields)), key)


def record(user: str, receipt: bytes) -> PushMessage:
    """Returns the command that records a sender's ``receipt``, which is JSON already, in the history of ``user``."""
    payload = b'{"type":"record","user":%s,"receipt":%s}' % (encode_json(user), receipt)
    return PushMessage(COMMANDS_TOPIC, payload, user_key(user).encode())


def token_expiry(device: str, *, final: bool = False) -> PushMessage:
    """Returns the command that expires the row of ``device`` in the tokens table.

    It is the one command that is not about a user, and so does not name one who may have been forgotten.
    """
    payload = compact_json({"type": CommandType.EXPIRE_TOKEN, "device": device, **({"final": True} if final else {})})
    return PushMessage(COMMANDS_TOPIC, payload, f"@{device}".encode())


def visit(user: str) -> PushMessage:
    """Returns the message which says that ``user`` has the app open now, for learning the best hour."""
    user_key(user)
    return PushMessage(VISITS_TOPIC, b"{}", user.encode())


def visits_deletion(user: str) -> PushMessage:
    """Returns the message that asks the writer of visits to delete what was learned about ``user``."""
    return PushMessage(VISITS_TOPIC, compact_json({"forget": True}), user.encode())
