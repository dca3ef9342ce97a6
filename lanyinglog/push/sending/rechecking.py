"""A sender's second look at its jobs, which may have waited in a backlog or for a retry."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import structs

from lanyinglog.push import names
from lanyinglog.push.notifications import rules
from lanyinglog.push.notifications.categories import Category, category_in
from lanyinglog.push.notifications.explanations import QUEUED
from lanyinglog.push.notifications.history import counts_of, decisions_of
from lanyinglog.push.notifications.inbox import index_of
from lanyinglog.push.notifications.owners import is_owner, owner_keys
from lanyinglog.push.notifications.profiles import shared_profile_of
from lanyinglog.push.notifications.reads import RowKeys, RowsByTable
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.rules import Objection
from lanyinglog.push.notifications.send_jobs import SendJob, Target
from lanyinglog.push.providers.catalog import FIXED_NAMES
from lanyinglog.push.providers.kinds import kind_key, named_kind
from lanyinglog.push.sending.reports import postpone, report
from lanyinglog.push.transaction import Changes

STREAM_S = 60.0
"""Updates with one collapse key count as still coming while the newest is younger than this, or its ``wake_after``."""


def keys_to_recheck(jobs: Sequence[SendJob]) -> RowKeys:
    keys = RowKeys()
    for job in jobs:
        users, user_rows = {target.user for target in job.targets}, keys[names.USERS_TABLE]
        keys.add_rules(job.notification, broadcast_id=job.id if job.broadcast else None)
        keys.add_members(job.audience, users)
        if not job.broadcast:
            keys.add_withdrawals(job.id, users)
        if job.provider not in FIXED_NAMES:
            keys[names.SETUP_TABLE].add(kind_key(job.provider))
        keys[names.TOKENS_TABLE].update(*(owner_keys(job.provider, target.token) for target in job.targets))
        user_rows.update(map(names.profile_key, users))
        if _may_be_outdated(job):
            user_rows.update(map(names.index_key, users))
        if job.notification.collapse is not None and (job.overdue or job.notification.category is not None):
            user_rows.update(map(names.counts_key, users), map(names.history_key, users))
    return keys


def rechecked(job: SendJob, rows: RowsByTable, changes: Changes, now: float) -> SendJob:
    """``job`` with the targets that may still get it now, as they are registered now.

    Each other target gets a receipt in ``changes``, or a timer if quiet hours have begun.
    """
    users, setup = rows[names.USERS_TABLE], rows[names.SETUP_TABLE]
    category, expires_at = category_in(setup, job.notification.category), job.expires_at
    cancelled = rules.is_cancelled(setup, job.id) if job.broadcast else None
    named = None if job.provider in FIXED_NAMES else named_kind(setup.get(kind_key(job.provider)))
    kept: list[Target] = []
    held: dict[float, list[Target]] = {}
    profiles = {target.user: shared_profile_of(users.get(names.profile_key(target.user))) for target in job.targets}
    objections = {
        user: cancelled
        or rules.is_withdrawn(rows[names.WITHDRAWN_TABLE], user, job.id)
        or rules.has_left(rows[names.MEMBERS_TABLE], job.audience, user)
        or rules.objection_to(profile.preferences, category, is_broadcast=job.broadcast, expires_at=expires_at, now=now)
        or _is_outdated(job, user, category, rows, now)
        for user, profile in profiles.items()
    }
    for target in job.targets:
        device = profiles[target.user].device(target.device)
        objection = objections[target.user]
        if device is None or device.suspended is not None:
            reason = f"the device has been {'removed' if device is None else 'suspended'}"
            report(changes, job, target, ReceiptStatus.SKIPPED, reason, now)
        elif named is not None and named.has_voided(device.registered):
            reason = f"it was registered while {job.provider} was of the kind {named.former}; device removed"
            report(changes, job, target, ReceiptStatus.FAILED, reason, now, device="remove")
        elif not is_owner(rows[names.TOKENS_TABLE], device, target.user):
            reason = "another user has registered the device"
            report(changes, job, target, ReceiptStatus.SKIPPED, reason, now, device="remove")
        elif device.id != target.device and (target.user, device.id) in {
            (listed.user, listed.device) for listed in job.targets
        }:
            report(changes, job, target, ReceiptStatus.SKIPPED, "the device had two spellings", now)
        elif objection is None:
            kept.append(Target.of(target.user, device))
        elif objection.status == rules.HELD:
            held.setdefault(objection.until, []).append(target)
        else:
            report(changes, job, target, ReceiptStatus(objection.status), objection.reason, now)
    for until, targets in held.items():
        postpone(changes, structs.replace(job, targets=tuple(targets)), until=until, now=now)
    return job if tuple(kept) == job.targets else structs.replace(job, targets=tuple(kept))


def _is_outdated(job: SendJob, user: str, category: Category | None, rows: RowsByTable, now: float) -> Objection | None:
    """Returns an objection if ``user`` has read the notification of ``job``, or it yields to a successor with its
    collapse key.
    """
    if not _may_be_outdated(job):
        return None
    users = rows[names.USERS_TABLE]
    if (row := users.get(names.index_key(user))) is None and not job.delayed:
        return None
    index = index_of(row)
    # An open app confirms at the very moment at which a new notification without ``wake_after`` is sent.
    if (job.broadcast or job.delayed) and (seen := rules.is_seen(index, job.id)):
        return seen
    newer = index.successor(job.id, job.notification)
    if newer is None and job.broadcast and job.delayed:
        newer = rules.newer_broadcast(rows[names.SETUP_TABLE], job.id)
    if newer is None:
        return None
    steps = decisions_of(users.get(names.history_key(user))).steps(newer)
    steps += counts_of(users.get(names.counts_key(user))).steps(newer)
    statuses = {step.status for step in steps}
    if category is not None and category.cap is not None and QUEUED not in statuses:
        return None  # it has used up part of the cap, which may stop the successor
    if job.overdue and not job.delayed and steps and ReceiptStatus.SENT not in statuses and not index.is_read(newer):
        is_streaming = now - steps[0].at < max(STREAM_S, job.notification.wake_after_s)
        return None if is_streaming else rules.is_replaced(newer)  # or the successor would yield to the next, and so on
    return rules.is_replaced(newer)


def _may_be_outdated(job: SendJob) -> bool:
    return job.broadcast or job.delayed or job.notification.collapse is not None
