"""What a sender commits about a device: its receipt or its timer, and the commands that follow from that."""

from __future__ import annotations

from typing import Literal

from msgspec import structs

from lanyinglog.push.notifications.commands import CommandType, command, record
from lanyinglog.push.notifications.receipts import Receipt, ReceiptStatus
from lanyinglog.push.notifications.send_jobs import SendJob, Target
from lanyinglog.push.notifications.withdrawals import report_timer
from lanyinglog.push.providers.base import SendResult
from lanyinglog.push.quotas import QuotaWait
from lanyinglog.push.rows import clip
from lanyinglog.push.timers import set_timer
from lanyinglog.push.transaction import Changes


def report(
    changes: Changes,
    job: SendJob,
    target: Target,
    status: ReceiptStatus,
    reason: str | None,
    now: float,
    *,
    device: Literal["remove", "suspend"] | None = None,
    settings: str | None = None,
) -> None:
    """Adds the receipt that ends the delivery of ``job`` to ``target``, and the commands that follow from it.

    ``device`` removes or suspends this registration, and no newer one. A suspension holds for the provider's settings
    with the fingerprint ``settings``.
    """
    receipt = Receipt(job.id, target.user, status, now, reason, job.provider, target.device, job.broadcast, job.variant)
    payload = receipt.add_to(changes)
    # A million commands would delay the planner, so `why` learns only of a broadcast's failures.
    if not job.broadcast or status is ReceiptStatus.FAILED:
        changes.add(record(target.user, payload))
    if device is not None:
        kind = CommandType.UNREGISTER if device == "remove" else CommandType.SUSPEND
        fields = {"device": target.device, "registered": target.registered, "reason": clip(reason or "")}
        changes.add(command(kind, target.user, settings=settings, **fields))


def postpone(changes: Changes, job: SendJob, *, until: float, now: float) -> None:
    """Sets a timer that publishes ``job`` again, as a delayed one, and lets a withdrawal find that timer."""
    key = set_timer(changes, until, structs.replace(job, delayed=True).message())
    if not job.broadcast:
        for user in sorted({target.user for target in job.targets}):
            report_timer(changes, user, job.id, key, wait_s=until - now)


def report_held(changes: Changes, job: SendJob, target: Target, result: SendResult, now: float) -> None:
    """Tells `why` that ``target`` waits for a quota. For a broadcast, `why` finds the row of the app's by itself."""
    if not job.broadcast or result.quota == "device":
        held = QuotaWait(job.id, job.broadcast, now, result.renews_at, clip(result.reason), job.provider, target.device)
        changes.add(command(CommandType.RECORD, target.user, held=structs.asdict(held)))
