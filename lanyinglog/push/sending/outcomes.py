"""Turns a send job into what providers take, and their results into receipts, removals and retry timers."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Literal

from msgspec import structs

from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.send_jobs import SendJob, Target
from lanyinglog.push.providers.base import PushContent, Recipient, SendResult, Verdict
from lanyinglog.push.providers.overrides import combined
from lanyinglog.push.sending.reports import postpone, report, report_held
from lanyinglog.push.transaction import Changes

BACKOFF_S_MIN = 2.0
BACKOFF_S_MAX = 900.0
HALT_BACKOFF_S_MAX = 60.0
"""So that notifications follow soon after the operator has corrected the settings."""
JITTER = 0.25
SLOW_PAUSE_SHARE = 0.1
"""A send that waits for a slow service pauses for at most this share of the rest of its TTL."""


def content_of(job: SendJob, kind: str | None = None) -> PushContent:
    """Builds the content that a provider gets for ``job``.

    ``kind`` is that of the job's provider. What is given for its name goes before what is given for its kind. The badge
    ``"unread"`` is left out, because each target has its own.
    """
    shown, kind = job.notification, kind or job.provider
    overrides, ids = shown.overrides or {}, job.template_ids or {}
    template_id = ids.get(job.provider, ids.get(kind))
    template_args = None
    if template_id is not None:
        template_args = job.template_args or {}
    args = template_args or {}
    badge = shown.badge if isinstance(shown.badge, int) else None
    own_overrides = None
    if overrides:
        own_overrides = combined(overrides.get(kind, {}), overrides.get(job.provider, {}))
    return PushContent(
        job.id,
        shown.title,
        job.expires_at,
        body=shown.body or "",
        url=shown.url,
        data=shown.data,
        collapse=shown.collapse,
        category=shown.category,
        urgent=not job.broadcast,
        badge=badge,
        image=shown.image,
        sound=shown.sound,
        actions=shown.actions or (),
        silent=shown.silent,
        overrides=own_overrides,
        apns_overrides=overrides.get("apns"),
        template_id=template_id,
        template_args=template_args,
        title_args={name: args[name] for name in job.title_args if name in args},
        body_args={name: args[name] for name in job.body_args if name in args},
    )


def recipient_of(target: Target) -> Recipient:
    return Recipient(target.token, target.keys, target.registered / 1e9)


def retry_delay_s(
    result: SendResult, attempt: int, jitter: float, *, has_worked: bool = True, left_s: float = math.inf
) -> float:
    """Returns the delay before a retry: exponential backoff, and no less than the provider asks for. ``jitter`` is a
    random number from 0 to 1.

    Until a send ``has_worked``, the cause may be a setting of the pusher, such as the networks that it allows.
    The backoff is at most half of the TTL's ``left_s``, so that a provider which is back late still gets the send.
    """
    if has_worked and result.verdict is not Verdict.HALT:
        longest_s = BACKOFF_S_MAX
    else:
        longest_s = HALT_BACKOFF_S_MAX
    backoff_s = min(BACKOFF_S_MIN * 2.0 ** min(max(attempt, 0), 20), longest_s)
    if result.deferred_s is not None:
        backoff_s = min(result.deferred_s, longest_s)
    least_s = max(BACKOFF_S_MIN, result.retry_after_s)
    return max(least_s, min(max(backoff_s, least_s) * (1 + JITTER * jitter), left_s / 2))


def slow_deferral(service: str, attempt: int, left_s: float) -> SendResult:
    """The result of a send that gets no request, because ``service`` has yet to answer earlier ones.

    Its pauses double, because each writes it to the log again. But the service may stand idle for the rest of a pause,
    so they stay short beside the TTL's ``left_s``.
    """
    reason = f"{service} answers slowly, or not at all"
    doubling = SendResult(Verdict.RETRY, reason)
    if retry_delay_s(doubling, attempt, 0) <= SLOW_PAUSE_SHARE * left_s:
        return doubling
    return SendResult(Verdict.RETRY, reason, deferred_s=SLOW_PAUSE_SHARE * left_s)


def settle(
    changes: Changes,
    job: SendJob,
    results: Sequence[SendResult],
    now: float,
    jitter: float,
    *,
    settings: str | None = None,
    has_worked: bool = True,
) -> None:
    """Adds a receipt or a retry for each target of ``job``, and counts them in ``changes.counts``.

    ``settings`` is the fingerprint of the provider's settings, and ``has_worked`` whether anything was sent with them.
    """
    retries: dict[tuple[int, int], list[tuple[float, Target]]] = {}
    held: dict[float, list[Target]] = {}
    left_s = job.expires_at - now
    for target, result in zip(job.targets, results, strict=True):
        if result.verdict is Verdict.SENT:
            word = "sent"
            report(changes, job, target, ReceiptStatus.SENT, result.reason or None, now)
        elif result.verdict is Verdict.GONE:
            word = "gone"
            report(changes, job, target, ReceiptStatus.FAILED, f"{result.reason}; device removed", now, device="remove")
        elif result.verdict is Verdict.FAIL and result.skip:
            word = "skipped"
            report(changes, job, target, ReceiptStatus.SKIPPED, result.reason, now)
        elif result.verdict is Verdict.FAIL:
            word = "failed"
            device: Literal["suspend"] | None = "suspend" if result.suspend else None
            report(changes, job, target, ReceiptStatus.FAILED, result.reason, now, device=device, settings=settings)
        elif result.quota is not None and result.renews_at >= job.expires_at:
            word, reason = "expired", f"its TTL ends before the provider takes it: {result.reason}"
            report(changes, job, target, ReceiptStatus.EXPIRED, reason, now)
        elif result.quota is not None and result.renews_at > now:
            word = "held"
            held.setdefault(result.renews_at, []).append(target)
            report_held(changes, job, target, result, now)
        else:
            delay_s = retry_delay_s(result, job.attempt, jitter, has_worked=has_worked, left_s=left_s)
            if delay_s >= left_s:
                word = "expired"
                report(changes, job, target, ReceiptStatus.EXPIRED, f"no retry within the TTL: {result.reason}", now)
            else:
                word = "retried"
                attempt = job.attempt + (result.deferred_s is None)
                # Each timer holds the notification again, so delays within a factor of 4 share their latest time.
                retries.setdefault((attempt, int(math.log(delay_s, 4))), []).append((now + delay_s, target))
        changes.counts[job.provider, word] += 1
    for renews_at, targets in held.items():
        postpone(changes, structs.replace(job, targets=tuple(targets)), until=renews_at, now=now)
    for (attempt, _), group in retries.items():
        again = structs.replace(job, targets=tuple(target for _, target in group), attempt=attempt)
        postpone(changes, again, until=max(at for at, _ in group), now=now)
