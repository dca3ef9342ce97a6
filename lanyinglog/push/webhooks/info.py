"""Describes a webhook for people and programs, from its rows, its group and the pushers' reports. It has no secret."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from lanyinglog.format.routes import MAIN, in_words
from lanyinglog.push.status import DeliveryStatus
from lanyinglog.push.webhooks.settings import TIMEOUT_S, origin_of
from lanyinglog.push.webhooks.webhook import Endpoint, group_of, own_topic

_OF_GROUP = {
    "no_members": ("no_pusher", "no pusher is running"),
    "silent": ("no_pusher", "every pusher is frozen or cut off"),
    "no_credit": ("working", "messages wait for the receiver's answers"),
    "working": ("working", "messages are being sent"),
    "nothing_new": ("nothing_new", "no message is waiting"),
}
"""The reasons of a group that need other words for a webhook."""
_NEED_ATTENTION = (
    "no_pusher",
    "no_group",
    "log_down",
    "down",
    "undelivered",
    "refused",
    "throttled",
    "too_many_retries",
    "failing",
)
UNDELIVERED_S = 60
"""A receiver that has taken a message within this time works, whatever else it has refused."""


@dataclass(frozen=True, slots=True)
class WebhookInfo:
    """A webhook's settings and state. ``why`` is a word for programs, and ``words`` says the same to people."""

    name: str
    url: str
    filters: Sequence[str]
    created: float
    why: str
    words: str
    pushers: int
    """How many are working for it now. None works for a paused webhook."""
    behind: int
    """An upper bound on the messages that it has yet to deliver."""
    retrying: int
    letters: int
    missed: int
    """An upper bound on the messages that retention or a full list of dead letters took, also of other topics."""
    delivered: int
    """Since it was added. The remaining figures are those of the last hour, and a few seconds old."""
    counts: Mapping[str, int]
    success_rate: float | None
    delay_p50_s: float | None
    delay_p99_s: float | None
    answers: Sequence[Mapping[str, Any]]
    logs: Sequence[str] = (MAIN,)
    """The logs in which it has a group."""
    concurrency: int | None = None
    rate: float | None = None
    request_timeout_s: float = TIMEOUT_S
    headers: int = 0
    """How many headers of its own it has."""

    @property
    def needs_attention(self) -> bool:
        return self.why in _NEED_ATTENTION

    def without_path(self) -> WebhookInfo:
        """A copy with only the origin of the URL, because some receivers use the path as a password."""
        return replace(self, url=origin_of(self.url))

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


@dataclass(frozen=True, slots=True)
class WebhookTest:
    """The result of a test request: whether the answer was 2xx, what it was, how long it took, and who sent it."""

    ok: bool
    answer: str
    seconds: float
    pusher: str

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


def describe_webhook(
    endpoint: Endpoint, group: Mapping[str, Any] | None, status: DeliveryStatus | None, now: float
) -> WebhookInfo:
    """Builds the description of a webhook from its settings, its group and its delivery status.

    ``group`` is its row in the list of groups, or None if somebody has removed that.
    """
    status, row = status or DeliveryStatus("webhook", endpoint.name), group or {}
    why, words = _why(endpoint, group, status, now)
    return WebhookInfo(
        name=endpoint.name,
        url=endpoint.url,
        filters=[filter for filter in row.get("filters", ()) if filter != own_topic(endpoint.name)],
        created=endpoint.created,
        why=why,
        words=words,
        pushers=row.get("members", 0),
        behind=row.get("behind", 0),
        retrying=row.get("failed", 0),
        letters=row.get("letters", 0),
        missed=row.get("missed", 0),
        delivered=row.get("acked", 0),
        counts=status.counts,
        success_rate=status.success_rate,
        delay_p50_s=status.delay_p50_s,
        delay_p99_s=status.delay_p99_s,
        answers=status.answers,
        logs=row.get("logs", [MAIN]),
        concurrency=endpoint.limits.concurrency,
        rate=endpoint.limits.rate,
        request_timeout_s=endpoint.limits.timeout_s,
        headers=endpoint.headers,
    )


def combine_groups(in_main: Mapping[str, Any], others: Mapping[str, Mapping[str, Any] | None]) -> dict[str, Any]:
    """Combines the rows of a webhook's groups in all logs into one, with summed counts and the worst state.

    ``others`` has the rows of each other log by name, or None if it is down.
    """
    rows = [in_main, *filter(None, ((groups or {}).get(in_main["group"]) for groups in others.values()))]
    worst = max(rows, key=lambda row: {"nothing_new": 0, "working": 1, "no_credit": 1}.get(row["why"], 2))
    why, words = worst["why"], worst["words"]
    if down := [log for log, groups in others.items() if groups is None]:
        why, words = "log_down", f"the log {in_words(down)} does not answer, so the figures lack its part"
    sums = {name: sum(row[name] for row in rows) for name in ("behind", "failed", "letters", "missed", "acked")}
    return {**in_main, **sums, "why": why, "words": words, "logs": [MAIN, *others]}


def _why(endpoint: Endpoint, group: Mapping[str, Any] | None, status: DeliveryStatus, now: float) -> tuple[str, str]:
    if group is None:
        return "no_group", f"its group {group_of(endpoint.name)} was removed: remove the webhook, and add it again"
    if endpoint.paused is not None or group["paused"]:
        return "paused", f"it is paused: {endpoint.paused or 'its group is paused'}"
    why, words = _OF_GROUP.get(group["why"], (group["why"], group["words"]))
    if status.problem is not None and (why != "no_pusher" or status.problem == "failing"):
        return status.problem, status.detail or ""
    if why != "no_pusher" and group["failed"] and (answer := _lasting_failure(status.answers, now)):
        return "undelivered", f"nothing is being delivered, and messages wait for a retry: {answer}"
    return why, words


def _lasting_failure(answers: Sequence[Mapping[str, Any]], now: float) -> str | None:
    """The last answer, if it is a failure and no success is recent.

    A pusher's circuit breaker needs several keys, and forgets them at a restart. The answers are stored.
    """
    successes = [dated for dated in answers if re.match(r"2\d\d\b", dated["answer"])]
    if not answers or (successes and (successes[0] is answers[0] or now - successes[0]["time"] < UNDELIVERED_S)):
        return None
    return str(answers[0]["answer"])
