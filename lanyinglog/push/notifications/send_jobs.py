"""Send jobs: one notification, and up to 100 devices of one provider."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Self

import msgspec

from lanyinglog.format.notifications import Notification, check_id, created_at, user_key
from lanyinglog.push.audiences import audience_in
from lanyinglog.push.names import ProviderQueue
from lanyinglog.push.notifications.profiles import Device, check_device_id, check_provider
from lanyinglog.push.notifications.receipts import variant_in
from lanyinglog.push.rows import encode_json, text, without_none
from lanyinglog.push.transaction import Changes, PushMessage

TARGETS_MAX = 100
TARGETS_BYTES_MAX = 48 << 10
"""So that a job fits into a timer's row, however long its tokens are."""
_AUTHORITY = re.compile(r"https?://([\w.:\[\]-]{1,260})/", re.ASCII)


class Target(msgspec.Struct, frozen=True):
    """One registration of a user's device. ``registered`` is its timestamp, in ns.

    ``unread`` is for the badge of that name. A sender counts it before each attempt, so it is not stored.
    """

    user: str
    device: str
    registered: int
    token: str
    keys: Mapping[str, str]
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

    def to_json(self) -> dict[str, Any]:
        value = {"user": self.user, "device": self.device, "registered": self.registered, "token": self.token}
        return {**value, "keys": self.keys} if self.keys else value

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        user_key(value["user"])
        keys = {text(name): text(key) for name, key in value.get("keys", {}).items()}
        return cls(
            value["user"], check_device_id(value["device"]), int(value["registered"]), text(value["token"]), keys
        )


class SendJob(msgspec.Struct, frozen=True):
    """A message that tells a provider's senders to send one notification to some devices.

    ``attempt`` counts the earlier attempts for these targets. ``delayed`` says that it has been held on purpose.
    ``overdue`` says that the updates before it, with its collapse key, were replaced before they reached a device.
    ``audience`` is that of a broadcast. If ``notification`` was rendered from a template that vendors have approved,
    ``template_ids`` has its ids by provider, and ``template_args`` the arguments.
    ``title_args`` and ``body_args`` name those that each text uses.
    """

    id: str
    notification: Notification
    provider: str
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
        value = without_none(
            id=self.id,
            notification=self.notification.to_json(),
            provider=self.provider,
            targets=[target.to_json() for target in (self.targets if targets is None else targets)],
            broadcast=self.broadcast or None,
            variant=self.variant,
            attempt=self.attempt or None,
            delayed=self.delayed or None,
            overdue=self.overdue or None,
            audience=self.audience,
            template_ids=self.template_ids,
            template_args=self.template_args,
            title_args=self.title_args or None,
            body_args=self.body_args or None,
        )
        return PushMessage(self.queue.topic(self.provider), encode_json(value))

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        """Reads a job from the JSON of its message. Raises one of `rows.MALFORMED`."""
        return cls(
            check_id(value["id"]),
            Notification.from_json(value["notification"]),
            check_provider(value["provider"]),
            tuple(map(Target.from_json, value["targets"])),
            bool(value.get("broadcast")),
            variant_in(value),
            int(value.get("attempt", 0)),
            bool(value.get("delayed")),
            bool(value.get("overdue")),
            audience_in(value),
            _texts(value.get("template_ids")),
            _texts(value.get("template_args")),
            tuple(map(text, value.get("title_args", ()))),
            tuple(map(text, value.get("body_args", ()))),
        )


def _texts(value: Any) -> dict[str, str] | None:
    return None if value is None else {text(name): text(item) for name, item in value.items()}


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
