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
    """A webhook's settings and state, as `Webhooks.info` returns them."""

    name: str
    """The name of the webhook."""
    url: str
    """The URL that it sends to."""
    filters: Sequence[str]
    """The filters of the topics that it sends."""
    created: float
    """When it was added, in seconds since the epoch."""
    why: str
    """Its state as a code for programs, such as ``working`` or ``paused``. docs/webhooks.md lists the codes."""
    words: str
    """The same state as a sentence for people."""
    pushers: int
    """The number of pushers that work for it now. No pusher works for a paused webhook."""
    behind: int
    """An upper bound on the messages that it has yet to deliver."""
    retrying: int
    """The number of messages that wait for a retry."""
    letters: int
    """The number of its dead letters."""
    missed: int
    """An upper bound on the messages that retention or a full list of dead letters took, even of other topics."""
    delivered: int
    """The number of messages that it has delivered since it was added."""
    counts: Mapping[str, int]
    """The number of the last hour's attempts, by outcome. It is a few seconds old, as are the rate and delays."""
    success_rate: float | None
    """The share of the last hour's attempts that succeeded, from 0 to 1, or None if there were none."""
    delay_p50_s: float | None
    """The median time from publication to delivery in the last hour, in seconds, or None without deliveries."""
    delay_p99_s: float | None
    """The 99th percentile of that time, in seconds, or None without deliveries."""
    answers: Sequence[Mapping[str, Any]]
    """The receiver's last different answers, newest first. Each has ``answer``, and ``time`` in seconds since the
    epoch.
    """
    logs: Sequence[str] = (MAIN,)
    """The logs in which it has a group."""
    concurrency: int | None = None
    """The most requests under way, for all pushers together, or None for the default."""
    rate: float | None = None
    """The most requests a second, for all pushers together, or None for no limit."""
    request_timeout_s: float = TIMEOUT_S
    """How long the receiver may take to answer, in seconds."""
    headers: int = 0
    """How many headers of its own it has."""

    @property
    def needs_attention(self) -> bool:
        """Whether ``why`` names a problem that somebody should look into, such as ``no_pusher`` or ``down``."""
        return self.why in _NEED_ATTENTION

    def without_path(self) -> WebhookInfo:
        """A copy with only the origin of the URL, because some receivers use the path as a password."""
        return replace(self, url=origin_of(self.url))

    def as_dict(self) -> dict[str, Any]:
        """Returns the fields as a dict for JSON."""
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
