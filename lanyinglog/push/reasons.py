"""Codes for the English reasons and warnings of push, by which they are counted and translated.

Rows and receipts store only the text, as all releases have. So a code is found from its text, when that is read.
``web/zh.js`` translates each code. A provider's own answers have none.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TypedDict

OTHER = "other"
TEXTS = {
    # Skipped, expired or failed
    "no_device": "the user has no device",
    "no_usable_device": "the user has no usable device of {providers}",
    "devices_suspended": "all the user's devices are suspended",
    "no_consent": "the user has not given consent to {category}",
    "consent_withdrawn": "the user has withdrawn consent to {category}",
    "category_off": "the user has turned {category} off",
    "category_refused": "the category {category} is not set, and categories are strict",
    "cap_reached": "the cap of {cap} for {category} is reached",
    "seen": "the user has seen it in the app",
    "replaced": "replaced by {id}",
    "withdrawn": "it was withdrawn",
    "cancelled": "the broadcast was cancelled",
    "left_audience": "the user has left the audience {audience}",
    "not_in_audience": "the user is not in the audience {audience}",
    "not_in_top": "not in the top {percent}% of the audience, by {measure}",
    "unknown_user": "the user has no device, preference or inbox",
    "forgotten": "the user has been forgotten",
    "no_decision": "no decision is kept: the user had no device or {cause}, or has had many broadcasts since",
    "device_removed": "the device has been removed",
    "device_suspended": "the device has been suspended",
    "device_taken": "another user has registered the device",
    "device_gone": "{reason}; device removed",
    "subscription_ended": "{status}: the subscription has ended",
    "not_silent": "{provider} takes no silent notifications",
    "needs_template": "{provider} takes only notifications from a template with {option}",
    "no_template": "there is no template {template}",
    "ttl_ended": "its TTL has ended",
    "ttl_in_quiet_hours": "its TTL ends during quiet hours in {zone}",
    "ttl_before_quota": "its TTL ends before the provider takes it: {reason}",
    "ttl_before_retry": "no retry within the TTL: {reason}",
    # Waiting or held
    "app_first": "{seconds} s for the app",
    "cap_check": "for the check of its cap",
    "quiet_hours": "until {time}: quiet hours in {zone}",
    "scheduled": "until {time} in {zone}, as scheduled",
    "best_hour": "until {time}: the {whose}'s best hour in {zone}",
    "paused": "while the broadcast is paused",
    "trial": "until the trial has chosen a variant",
    "not_reached": "until the broadcast reaches the user",
    "quota_unless_sent": "for {provider} until {time}, unless it was sent before: {reason}",
    "quota": "for {provider} until {time}: {reason}",
    # Queued, sent or opened
    "unless_cancelled": "{reason}, unless the broadcast was cancelled first",
    "unless_expired": "{reason}, unless it is among the {count} that have expired",
    "one_device": "for 1 device{note}",
    "devices": "for {count} devices{note}",
    "confirmed": "confirmed in the app",
    "action": "with the action {action}",
    # Warnings
    "wakes_nobody": "its TTL ends within the quiet hours of {category}, {hours}, so it wakes nobody in {zone}: "
    "send it at another time, or with a longer TTL",
    "category_unset": "the category {category} was never set, so it has no cap and no quiet hours, "
    "and needs no consent",
    "no_pusher": "no pusher is running, so webhooks and notifications wait",
    "no_sender": "no running pusher has the provider {provider}, so its notifications wait",
    "drill": "this cluster was restored as a drill, so it calls no webhook, wakes no phone, and lets nothing expire",
    "provider_halted": "{provider} is halted: {reason}",
    "provider_rejected": "{provider} is rejected: {reason}",
    "service_unavailable": "{provider} is unavailable: at {services}: {reason}",
    "provider_unavailable": "{provider} is unavailable: {reason}",
    "provider_retries": "{provider} has had to retry, and its last error for any device is: {reason}",
    "provider_fails": "{provider} took {sent} of {count} sends in the last hour: {reason}",
}
"""The first that matches applies."""


class CodedText(TypedDict):
    """A reason's text with its code, and the ``values`` of the code's placeholders. The value of ``reason`` is coded
    too.
    """

    text: str
    code: str
    values: dict[str, str | CodedText]


def coded(text: str) -> CodedText:
    code = code_of(text)
    found = None if code == OTHER else _pattern(code).fullmatch(text)
    values = found.groupdict().items() if found else ()
    return CodedText(
        text=text, code=code, values={name: coded(value) if name == "reason" else value for name, value in values}
    )


@lru_cache(maxsize=256)
def code_of(text: str) -> str:
    return next((code for code in TEXTS if _pattern(code).fullmatch(text)), OTHER)


@lru_cache(maxsize=len(TEXTS))
def _pattern(code: str) -> re.Pattern[str]:
    return re.compile(re.sub(r"\\\{(\w+)\\\}", r"(?P<\1>.*?)", re.escape(TEXTS[code])))
