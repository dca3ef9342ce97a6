"""Compares the notifications, inbox rows and receipts in the log with what the receivers got."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from lanyinglog.format.notifications import NOTIFY_TOPIC, notification_id
from lanyinglog.format.tables import table_topic
from lanyinglog.push.names import INBOX_TABLE, RECEIPTS_TOPIC
from lanyinglog.push.notifications.inbox import AUDIENCE_PREFIX
from suite.checkers.findings import Checker, Findings
from suite.final_log import FinalLog
from suite.history import History
from suite.message_ids import topic_of
from suite.push_setup import (
    CAP,
    MEMBERS,
    ORDERS,
    PROVIDERS,
    SMALL_AUDIENCE,
    SMALL_AUDIENCE_MEMBERS,
    VENDOR,
    WEBHOOK,
    WEBHOOK_TOPICS,
)

_INBOX_TOPIC = table_topic(INBOX_TABLE)
_FROM_APPS = ("delivered", "opened")


class _Due(NamedTuple):
    """A notification or broadcast that the log has for a user."""

    id: str
    user: str
    category: str | None
    providers: Sequence[str]

    @classmethod
    def of(cls, id: str, user: str, fields: dict[str, Any]) -> _Due:
        return cls(id, user, fields.get("category"), fields.get("providers", PROVIDERS))


def _notifications(log: FinalLog) -> Iterator[_Due]:
    for message in log.push_messages:
        if message.topic == NOTIFY_TOPIC:
            value = json.loads(message.payload)
            yield _Due.of(notification_id(message.timestamp), value["user"], value)


def _inbox_puts(log: FinalLog) -> Iterator[tuple[str, bytes]]:
    puts = (one for one in log.push_messages if one.topic == _INBOX_TOPIC and one.payload)
    return (((one.key or b"").decode(), one.payload) for one in puts)


def _all_due(log: FinalLog) -> Iterator[_Due]:
    yield from _notifications(log)
    for key, value in dict(_inbox_puts(log)).items():
        if key.startswith(AUDIENCE_PREFIX):
            id, fields = key.partition(".")[2], json.loads(value)
            members = SMALL_AUDIENCE_MEMBERS if key.startswith(AUDIENCE_PREFIX + SMALL_AUDIENCE) else MEMBERS
            yield from (_Due.of(id, user, fields) for user in members)


def _receipts(log: FinalLog) -> Iterator[dict[str, Any]]:
    return (json.loads(message.payload) for message in log.push_messages if message.topic == RECEIPTS_TOPIC)


def check_inboxes(history: History, log: FinalLog, findings: Findings) -> None:
    """inbox-not-once"""
    puts = Counter(key for key, _ in _inbox_puts(log))
    for key in puts.keys() | {f"{one.user}.{one.id}" for one in _notifications(log)}:
        if puts[key] > 1 or (not puts[key] and findings.has_finished("push")):
            findings.add("inbox-not-once", f"the inbox row {key} was put {puts[key]} times")


def check_devices(history: History, log: FinalLog, findings: Findings) -> None:
    """push-lost and receipt-twice. A receipt without a provider is about all of a user's devices."""
    statuses: defaultdict[tuple[str, str, str | None], list[str]] = defaultdict(list)
    dead: set[tuple[str, str | None]] = set()
    for one in _receipts(log):
        if one["status"] not in _FROM_APPS:
            statuses[one["id"], one["user"], one.get("provider")].append(one["status"])
        if one["status"] == "failed":
            dead.add((one["user"], one.get("provider")))
    for id, user, _, providers in _all_due(log):
        for provider in providers:
            found, device = statuses[id, user, provider] + statuses[id, user, None], f"the {provider} device of {user}"
            if len(found) > 1:
                findings.add("receipt-twice", f"{device} has the receipts {', '.join(found)} for {id}")
            elif found == ["sent"] and (id, user, provider) not in history.pushes:
                findings.add(
                    "push-lost", f"a receipt says that {id} was sent to {device}, and its provider never got it"
                )
            elif not found and (user, provider) not in dead and findings.has_finished("push"):
                findings.add("push-lost", f"{device} has no receipt for {id}")


def check_recipients(history: History, log: FinalLog, findings: Findings) -> None:
    """wrong-user and wrong-app"""
    providers_of = {(one.id, one.user): one.providers for one in _all_due(log)}
    for id, user, provider in history.pushes:
        if (providers := providers_of.get((id, user))) is None:
            findings.add("wrong-user", f"the {provider} device of {user} got {id}, which is not for that user")
        elif provider not in providers:
            findings.add("wrong-app", f"the {provider} device of {user} got {id}, which is for {', '.join(providers)}")


def check_quota(history: History, log: FinalLog, findings: Findings) -> None:
    """quota-dropped and order-held. The quota is renewed only when the pushers have nothing else left to do."""
    for one in _receipts(log):
        if one.get("provider") == VENDOR and one["status"] in ("failed", "expired"):
            findings.add("quota-dropped", f"{one['id']} for {one['user']} is {one['status']}: {one.get('reason')}")
    waited = history.pushes - history.pushes_before_renewal if findings.has_finished("push") else set()
    for one in _all_due(log):
        if one.category == ORDERS and (one.id, one.user, VENDOR) in waited:
            findings.add("order-held", f"{one.id} for {one.user} reached {VENDOR} only after its quota was renewed")


def check_caps(history: History, log: FinalLog, findings: Findings) -> None:
    """cap-exceeded, by what the providers got"""
    woken = {(id, user) for id, user, _ in history.pushes}
    capped = (one for one in _all_due(log) if one.category not in (None, ORDERS))
    counts = Counter((one.user, one.category) for one in capped if (one.id, one.user) in woken)
    for (user, category), count in counts.items():
        if count > CAP:
            findings.add("cap-exceeded", f"{user} got {count} notifications of {category}, whose cap is {CAP}")


def check_webhook(history: History, log: FinalLog, findings: Findings) -> None:
    """webhook-lost"""
    if history.pusher_faults is None or not findings.has_finished("push"):  # None if no pusher has run
        return
    dead = {seq for group, seq in log.dead_letters.values() if group == f"webhook.{WEBHOOK}"}
    for seq, identity in enumerate(log.identities, 1):
        if identity >= 0 and topic_of(identity) in WEBHOOK_TOPICS and seq not in history.webhooks and seq not in dead:
            findings.add("webhook-lost", f"message {seq} never reached the webhook")


CHECKERS: tuple[Checker, ...] = (check_inboxes, check_devices, check_recipients, check_quota, check_caps, check_webhook)
