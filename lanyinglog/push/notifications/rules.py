"""The rules that decide whether a user's devices may be woken now: consent, preferences, TTL, and quiet hours.

The cap comes last, and only the limiter applies it. A single notification without a category has only its
TTL, so that it can carry a login code.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from lanyinglog.format.notifications import Notification, check_id
from lanyinglog.format.tables import Row
from lanyinglog.push.audiences import member_key
from lanyinglog.push.names import cancel_key, replaced_key, withdrawn_key
from lanyinglog.push.notifications.categories import Cap, Category
from lanyinglog.push.notifications.inbox import InboxIndex
from lanyinglog.push.notifications.profiles import Device, Preferences, Profile
from lanyinglog.push.notifications.quiet_hours import QuietHours, local_time, quiet_until
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.rows import clip, parse_row
from lanyinglog.push.transaction import Changes

SEEN = "the user has seen it in the app"
WAS_WITHDRAWN = "it was withdrawn"
HELD = "held"
UNSET_CATEGORY = "unset_category"
"""The outcome that is counted, beside ``skipped``, when strict categories refuse a notification."""


class Objection(NamedTuple):
    """Why devices are not woken now. ``status`` is a receipt's, or `HELD` until the time ``until``.

    ``cause`` is a further outcome under which it is counted.
    """

    status: str
    reason: str
    until: float = 0.0
    cause: str | None = None

    def count_in(self, changes: Changes) -> None:
        """Counts it for the metrics of the component that commits ``changes``."""
        changes.counts[None, str(self.status)] += 1
        if self.cause is not None:
            changes.counts[None, self.cause] += 1


def skipped(reason: str) -> Objection:
    return Objection(ReceiptStatus.SKIPPED, reason)


def lacks_consent(preferences: Preferences, category: Category | None) -> Objection | None:
    """Returns an objection if the user has not consented to ``category``, or strict categories refuse it. It is the
    only rule that also keeps a notification out of the inbox.
    """
    if category is not None and category.is_refused:
        reason = f"the category {category.name} is not set, and categories are strict"
        return Objection(ReceiptStatus.SKIPPED, reason, cause=UNSET_CATEGORY)
    if category is None or (answer := preferences.consent.get(category.name, None if category.opt_in else True)):
        return None
    return skipped(f"the user has {'not given' if answer is None else 'withdrawn'} consent to {category.name}")


def zone_of(preferences: Preferences, category: Category | None) -> str:
    return preferences.zone or (category.zone if category else "UTC")


def quiet_hours(own: QuietHours | None, category: Category | None, *, is_broadcast: bool) -> tuple[QuietHours, ...]:
    """The quiet hours that hold a notification of ``category``, for a user whose own quiet hours are ``own``."""
    if category is not None:
        return category.quiet_for(own)
    if own is not None and is_broadcast:
        return (own,)
    return ()


def objection_to(
    preferences: Preferences, category: Category | None, *, is_broadcast: bool, expires_at: float, now: float
) -> Objection | None:
    """The first rule that forbids waking a device ``now``, if any."""
    if objection := lacks_consent(preferences, category):
        return objection
    if category is not None and category.name in preferences.off:
        return skipped(f"the user has turned {category.name} off")
    if now >= expires_at:
        return Objection(ReceiptStatus.EXPIRED, "its TTL has ended")
    if not (spans := quiet_hours(preferences.quiet, category, is_broadcast=is_broadcast)):
        return None
    zone = zone_of(preferences, category)
    until = quiet_until(int(now), spans, zone)
    if until is None or until >= expires_at:
        return Objection(ReceiptStatus.EXPIRED, f"its TTL ends during quiet hours in {zone}")
    if until > now:
        return Objection(HELD, f"until {local_time(until, zone):%H:%M}: quiet hours in {zone}", until)
    return None


def cap_of(notification: Notification, category: Category | None) -> Cap | None:
    """Returns the cap that applies to ``notification``, if any.

    A silent notification disturbs nobody, so it has none.
    """
    return None if category is None or notification.silent else category.cap


def usable_devices(profile: Profile, providers: Sequence[str] | None = None) -> list[Device]:
    """The user's devices that are not suspended. If a notification names ``providers``, only their devices count."""
    devices = profile.devices.values()
    return [
        device for device in devices if device.suspended is None and (providers is None or device.provider in providers)
    ]


def lacks_devices(profile: Profile, providers: Sequence[str] | None = None) -> Objection | None:
    if usable_devices(profile, providers):
        return None
    if providers is not None and usable_devices(profile):
        return skipped(clip(f"the user has no usable device of {' or '.join(providers)}"))
    return skipped("all the user's devices are suspended" if profile.devices else "the user has no device")


def is_outdated(index: InboxIndex, id: str, notification: Notification) -> Objection | None:
    return is_seen(index, id) or is_replaced(index.successor(id, notification))


def is_seen(index: InboxIndex, id: str) -> Objection | None:
    return skipped(SEEN) if index.is_read(id) else None


def is_replaced(successor: str | None) -> Objection | None:
    return None if successor is None else skipped(f"replaced by {successor}")


def newer_broadcast(setup: Mapping[str, Row], id: str) -> str | None:
    """The broadcast that has replaced the broadcast ``id``, if any.

    Ask only for users who were held. If each of a series of broadcasts stopped the one before, the end of a large
    audience would get none of them.
    """
    return parse_row(setup.get(replaced_key(id)), lambda value: check_id(value["by"]))


def has_left(members: Mapping[str, Row], audience: str | None, user: str) -> Objection | None:
    if audience is None or member_key(audience, user) in members:
        return None
    return skipped(f"the user has left the audience {audience}")


def is_withdrawn(withdrawn: Mapping[str, Row], user: str, id: str) -> Objection | None:
    """Returns an objection if the rows ``withdrawn`` have the withdrawal of ``id`` from ``user``."""
    if withdrawn and withdrawn_key(user, id) in withdrawn:  # usually none was found, and the hash is not needed
        return skipped(WAS_WITHDRAWN)
    return None


def is_cancelled(setup: Mapping[str, Row], id: str) -> Objection | None:
    return skipped("the broadcast was cancelled") if cancel_key(id) in setup else None
