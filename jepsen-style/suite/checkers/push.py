"""Compares the notifications, inbox rows and receipts in the log with what the receivers got."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from lanyinglog.format.notifications import NOTIFY_TOPIC, notification_id
from lanyinglog.format.tables import table_topic
from lanyinglog.push.names import INBOX_TABLE, RECEIPTS_TOPIC
from lanyinglog.push.notifications.inbox import AUDIENCE_PREFIX
from suite.checkers.findings import Checker, Findings
from suite.final_log import FinalLog
from suite.history import History
from suite.message_ids import topic_of
from suite.push_setup import CAP, MEMBERS, PROVIDERS, WEBHOOK, WEBHOOK_TOPICS

_INBOX_TOPIC = table_topic(INBOX_TABLE)
_FROM_APPS = ("delivered", "opened")


class _Due(NamedTuple):
    """A notification or broadcast that the log has for a user."""

    id: str
    user: str
    category: str | None


def _notifications(log: FinalLog) -> Iterator[_Due]:
    for message in log.push_messages:
        if message.topic == NOTIFY_TOPIC:
            value = json.loads(message.payload)
            yield _Due(notification_id(message.timestamp), value["user"], value.get("category"))


def _inbox_puts(log: FinalLog) -> Iterator[tuple[str, bytes]]:
    puts = (one for one in log.push_messages if one.topic == _INBOX_TOPIC and one.payload)
    return (((one.key or b"").decode(), one.payload) for one in puts)


def _all_due(log: FinalLog) -> Iterator[_Due]:
    yield from _notifications(log)
    for key, value in dict(_inbox_puts(log)).items():
        if key.startswith(AUDIENCE_PREFIX):
            id, category = key.partition(".")[2], json.loads(value).get("category")
            yield from (_Due(id, user, category) for user in MEMBERS)


def check_inboxes(history: History, log: FinalLog, findings: Findings) -> None:
    """inbox-not-once"""
    puts = Counter(key for key, _ in _inbox_puts(log))
    for key in puts.keys() | {f"{one.user}.{one.id}" for one in _notifications(log)}:
        if puts[key] != 1:
            findings.add("inbox-not-once", f"the inbox row {key} was put {puts[key]} times")


def check_devices(history: History, log: FinalLog, findings: Findings) -> None:
    """push-lost and receipt-twice. A receipt without a provider is about all of a user's devices."""
    statuses: defaultdict[tuple[str, str, str | None], list[str]] = defaultdict(list)
    dead: set[tuple[str, str | None]] = set()
    for one in (json.loads(message.payload) for message in log.push_messages if message.topic == RECEIPTS_TOPIC):
        if one["status"] not in _FROM_APPS:
            statuses[one["id"], one["user"], one.get("provider")].append(one["status"])
        if one["status"] == "failed":
            dead.add((one["user"], one.get("provider")))
    for id, user, _ in _all_due(log):
        for provider in PROVIDERS:
            found, device = statuses[id, user, provider] + statuses[id, user, None], f"the {provider} device of {user}"
            if len(found) > 1:
                findings.add("receipt-twice", f"{device} has the receipts {', '.join(found)} for {id}")
            elif found == ["sent"] and (id, user, provider) not in history.pushes:
                findings.add(
                    "push-lost", f"a receipt says that {id} was sent to {device}, and its provider never got it"
                )
            elif not found and (user, provider) not in dead:
                findings.add("push-lost", f"{device} has no receipt for {id}")


def check_caps(history: History, log: FinalLog, findings: Findings) -> None:
    """cap-exceeded, by what the providers got"""
    woken = {(id, user) for id, user, _ in history.pushes}
    counts = Counter((user, category) for id, user, category in _all_due(log) if category and (id, user) in woken)
    for (user, category), count in counts.items():
        if count > CAP:
            findings.add("cap-exceeded", f"{user} got {count} notifications of {category}, whose cap is {CAP}")


def check_webhook(history: History, log: FinalLog, findings: Findings) -> None:
    """webhook-lost"""
    if history.pusher_faults is None:  # no pusher has run
        return
    dead = {seq for group, seq in log.dead_letters.values() if group == f"webhook.{WEBHOOK}"}
    for seq, identity in enumerate(log.identities, 1):
        if identity >= 0 and topic_of(identity) in WEBHOOK_TOPICS and seq not in history.webhooks and seq not in dead:
            findings.add("webhook-lost", f"message {seq} never reached the webhook")


CHECKERS: tuple[Checker, ...] = (check_inboxes, check_devices, check_caps, check_webhook)
