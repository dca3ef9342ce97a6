"""What a pusher of 0.2.0 must not be given, because it would ignore a field and deliver the wrong thing.

The lists here name what that release reads, and what it may ignore without harm. So every field and command that is
added later is kept from it without further notice. `session.groups.older_pushers` applies this in the leader.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lanyinglog.format.notifications import FIELDS, FIRST_FIELDS, NOTIFY_TOPIC
from lanyinglog.push import names
from lanyinglog.push.broadcasts.broadcast import BROADCASTER_GROUP
from lanyinglog.push.rows import MALFORMED, parse_object, text

_CARRIER = {"id", "notification", "broadcast", "variant", "delayed", "overdue", "audience"}
_WAKE = _CARRIER | {"users", "note", "forget"}
_SEND_JOB = _CARRIER | {"provider", "targets", "attempt"}
_BROADCAST = {"audience", "variants", "best_time", "top", "trial"}
_BROADCAST_STEP = _BROADCAST | {"type", "id", "step", "receipts", "openers", "user"}
_COMMANDS = {
    # Browsers name their language unasked, and again at each start. Waiting would hold up all of the user's messages.
    "register": {"provider", "token", "keys", "secret", "zone", "shared", "language"},
    "unregister": {"device", "registered", "reason", "settings"},
    "suspend": {"device", "registered", "reason", "settings"},
    "prefer": {"choices"},
    "report": {"id", "status", "device"},
    "record": {"receipt"},
    "wake": _CARRIER,
    "expire": {"part", "at"},
    "expire_token": {"device"},
    "forget": set(),
}
_PROFILE_WRITERS = ("register", "unregister", "suspend", "prefer", "report", "expire")
_PREFERENCES = {"off", "consent", "quiet", "zone", "personalise"}
_PROFILE = {"preferences", "devices", "applied", "expiry", "chose_zone", "removals"}
_DEVICE = {"id", "provider", "token", "keys", "registered", "seen", "secrets", "suspended", "aliases", "suspended_with"}


def reads_notifications(group: str) -> bool:
    """Whether the workers of ``group`` interpret notifications. Clocks and webhooks only pass messages on."""
    is_sender = group.startswith("push.send.") and names.is_pushers_group(group, ())
    return is_sender or group in (names.PLANNER_GROUP, names.LIMITER_GROUP, BROADCASTER_GROUP)


def is_new_message(topic: str, payload: bytes) -> bool:
    """Whether a message has fields or a command that a pusher of 0.2.0 does not know. A malformed message does not
    count: any pusher can refuse it.
    """
    try:
        fields = parse_object(payload)
        if topic == NOTIFY_TOPIC:
            return has_new_fields(fields) or _carries_new_fields(fields)
        if topic == names.COMMANDS_TOPIC:
            return _is_new_command(fields) or _carries_new_fields(fields)
        known = {names.WAKE_TOPIC: _WAKE, names.BROADCASTS_TOPIC: _BROADCAST_STEP}.get(topic, _SEND_JOB)
        return not fields.keys() <= known or _carries_new_fields(fields)
    except MALFORMED:
        return False


def has_new_fields(notification: Mapping[str, Any]) -> bool:
    """Whether ``notification`` has a field or a category's name that a pusher of 0.2.0 can't read. Fields that no
    release knows do not count, since programs may have been sending them all along.
    """
    is_new = any(notification.get(name) is not None for name in FIELDS if name not in FIRST_FIELDS)
    return is_new or _has_new_name(notification.get("category"))


def _has_new_name(*given: object) -> bool:
    """Whether one of the ``given`` names is not ASCII.

    Release 0.2.0 takes such a category or audience for malformed.
    """
    return any(isinstance(name, str) and not name.isascii() for name in given)


def _carries_new_fields(fields: Mapping[str, Any]) -> bool:
    notifications = [fields.get("notification", {}), *fields.get("variants", ())]
    return any(map(has_new_fields, notifications)) or _has_new_name(fields.get("audience"))


def _is_new_command(fields: Mapping[str, Any]) -> bool:
    known = _COMMANDS.get(fields["type"])
    if known is None or not fields.keys() - {"type", "user"} <= known:
        return True
    choices = fields.get("choices", {})
    categories = [*(choices.get("off") or ()), *(choices.get("consent") or ())]
    return not choices.keys() <= _PREFERENCES or _has_new_name(*categories)


def row_used_by(topic: str, payload: bytes) -> tuple[str, str] | None:
    """The table and key of the profile that a message may rewrite, or of the broadcast that it takes forward."""
    try:
        if topic == names.BROADCASTS_TOPIC:
            return names.SETUP_TABLE, names.broadcast_key(text(parse_object(payload)["id"])[:16])
        if topic == names.COMMANDS_TOPIC and (fields := parse_object(payload))["type"] in _PROFILE_WRITERS:
            return names.USERS_TABLE, names.profile_key(fields["user"])
    except MALFORMED:
        pass
    return None


def is_new_row(table: str, value: bytes) -> bool:
    """Whether the row that `row_used_by` has named has fields that an older pusher would drop."""
    try:
        row = parse_object(value)
        if table == names.SETUP_TABLE:
            return not row.keys() <= _BROADCAST or _carries_new_fields(row)
        parts = [(row, _PROFILE), (row["preferences"], _PREFERENCES), *((device, _DEVICE) for device in row["devices"])]
        return not all(part.keys() <= known for part, known in parts)
    except MALFORMED:
        return False
