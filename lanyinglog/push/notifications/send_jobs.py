"""Send jobs: one notification, and up to 100 devices of one provider."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Self

import msgspec
from msgspec import structs

from lanyinglog.format.notifications import Notification, created_at, user_key
from lanyinglog.push.audiences import audience_in
from lanyinglog.push.names import ProviderQueue
from lanyinglog.push.notifications.profiles import Device, DeviceId, ProviderName
from lanyinglog.push.rows import NotificationId, encode_json, with_notification
from lanyinglog.push.transaction import Changes, PushMessage

TARGETS_MAX = 100
TARGETS_BYTES_MAX = 48 << 10
"""So that a job fits into a timer's row, however long its tokens are."""
_AUTHORITY = re.compile(r"https?://([\w.:\[\]-]{1,260})/", re.ASCII)


class Target(msgspec.Struct, frozen=True, omit_defaults=True):
    """One registration of a user's device. ``registered`` is its timestamp, in ns.

    ``unread`` is for the badge of that name. A sender counts it before each attempt, so it is not stored.
    """

    user: str
    device: DeviceId
    registered: int
    token: str
    keys: Mapping[str, str] = msgspec.field(default_factory=dict)
    unread: int | None = None

    @classmethod
    def of(cls, user: str, device: Device) -> Self:
        return cls(user, device.id, device.registered, device.token, device.keys)

    @property
    def service(self) -> str:
        """The host of a browser's push service. It is empty for other devices, whose provider is their only service."""
        return found[1] if self.keys and (found := _AUTHORITY.match(self.token)) else ""

    @property
    def bytes(self) -> int:
        """About the size of its JSON."""
        return 120 + len(self.user) + len(self.token) + sum(map(len, self.keys.values()))


class SendJob(msgspec.Struct, frozen=True, omit_defaults=True):
    """A message that tells a provider's senders to send one notification to some devices.

    ``attempt`` counts the earlier attempts for these targets. ``delayed`` says that it has been held on purpose.
    ``overdue`` says that the updates before it, with its collapse key, were replaced before they reached a device.
    ``audience`` is that of a broadcast. If ``notification`` was rendered from a template that vendors have approved,
    ``template_ids`` has its ids by provider, and ``template_args`` the arguments.
    ``title_args`` and ``body_args`` name those that each text uses.
    """

    id: NotificationId
    notification: Notification
    provider: ProviderName
    targets: tuple[Target, ...]
    broadcast: bool = False
    variant: int | None = None
    attempt: int = 0
    delayed: bool = False
    overdue: bool = False
    audience: str | None = None
    template_ids: Mapping[str, str] | None = None
    template_args: Mapping[str, str] | None = None
    title_args: tuple[str, ...] = ()
    body_args: tuple[str, ...] = ()

    @property
    def created_at(self) -> float:
        return created_at(self.id)

    @property
    def expires_at(self) -> float:
        return self.created_at + self.notification.ttl_s

    @property
    def queue(self) -> ProviderQueue:
        """The queue to which the job is published. A sender may move it (`push.sending.triage`)."""
        if self.broadcast:
            return ProviderQueue.BULK
        return ProviderQueue.DELAYED if self.delayed else ProviderQueue.URGENT

    def message(self, targets: Iterable[Target] | None = None) -> PushMessage:
        """The job as a message for its queue's topic, with its own targets or with ``targets`` instead."""
        stored = [
            target if target.unread is None else structs.replace(target, unread=None)
            for target in (self.targets if targets is None else targets)
        ]
        value = structs.replace(self, notification=self.notification.to_json(), targets=stored)
        return PushMessage(self.queue.topic(self.provider), encode_json(value))

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        """Reads a job from the JSON of its message. Raises one of `rows.MALFORMED`."""
        job = with_notification(value, cls)
        for target in job.targets:
            user_key(target.user)
        audience_in(value)
        return job


def add_send_jobs(changes: Changes, job: SendJob, targets: Iterable[Target]) -> None:
    """Publishes as many copies of ``job`` as ``targets`` need.

    A broadcast gets separate jobs for each push service, because a job ends only with its last request. The smallest
    share goes first, so that a sender knows of the other services when the largest hangs.
    """
    by_service: dict[str, list[Target]] = {}
    for target in targets:
        by_service.setdefault(target.service if job.broadcast else "", []).append(target)
    for share in sorted(by_service.values(), key=len):
        _add_in_parts(changes, job, share)


def _add_in_parts(changes: Changes, job: SendJob, targets: Iterable[Target]) -> None:
    part: list[Target] = []
    size = 0
    for target in targets:
        if len(part) == TARGETS_MAX or size >= TARGETS_BYTES_MAX:
            changes.add(job.message(part))
            part, size = [], 0
        part.append(target)
        size += target.bytes
    if part:
        changes.add(job.message(part))
