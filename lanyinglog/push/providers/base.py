"""The interface of a push provider. Plug-ins implement it too: see docs/providers.md.

A provider has no socket and no clock. The pusher asks it for a request, sends that, and asks what the response means.
``now`` is Unix time in seconds. The methods run in the pusher's event loop, so they must not block.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import Any, ClassVar, Literal

import msgspec

from lanyinglog.format.notifications import compact_json
from lanyinglog.push.http import HttpRequest, HttpResponse
from lanyinglog.push.providers.overrides import overridden

__all__ = [
    "SENT",
    "HttpRequest",
    "HttpResponse",
    "Provider",
    "ProviderLimits",
    "ProviderOption",
    "PushContent",
    "Recipient",
    "SendResult",
    "Verdict",
    "overridden",
]


@dataclass(frozen=True)
class PushContent:
    """What devices are to show. ``urgent`` is false for broadcasts. A repeated send has the same ``id``.

    - ``title``, ``body``: in the device's language, if they come from a template
    - ``truncated``: it has been shortened, because the provider has refused the whole
    - ``badge``: an absolute number. 0 removes the badge, and None leaves it.
    - ``actions``: buttons, each with ``id``, ``title``, and perhaps ``url``
    - ``silent``: nothing is to be shown, and the title is empty. Only a provider that `takes_silent` gets one.
    - ``overrides``: the caller's JSON for this provider, for `overridden`
    - ``apns_overrides``: the caller's JSON for the kind ``apns``, for providers that pass messages on to Apple
    - ``template_id``, ``template_args``: the template's id at this provider, if it has one, and then all arguments
    - ``title_args``, ``body_args``: those of them that the template's title and body use
    - ``vendor``: what its category is called at this provider, from ``category set --vendor``
    """

    id: str
    title: str
    expires_at: float
    body: str = ""
    url: str | None = None
    data: Mapping[str, Any] | None = None
    collapse: str | None = None
    category: str | None = None
    urgent: bool = True
    truncated: bool = False
    badge: int | None = None
    image: str | None = None
    sound: str | None = None
    actions: Sequence[Mapping[str, str]] = ()
    silent: bool = False
    overrides: Mapping[str, Any] | None = None
    apns_overrides: Mapping[str, Any] | None = None
    template_id: str | None = None
    template_args: Mapping[str, str] | None = None
    title_args: Mapping[str, str] = field(default_factory=dict, hash=False)
    body_args: Mapping[str, str] = field(default_factory=dict, hash=False)
    vendor: Mapping[str, str] = field(default_factory=dict, hash=False)

    def ttl_s(self, now: float, ttl_s_max: int) -> int:
        """How long the provider may still keep it for a device that is offline."""
        return max(0, min(round(self.expires_at - now), ttl_s_max))

    @cached_property
    def app_fields(self) -> dict[str, Any]:
        """The fields that the app gets besides title and body, such as the id, the URL and the data."""
        names = ("url", "data", "collapse", "category", "truncated", "image", "actions")
        return {"id": self.id} | {name: value for name in names if (value := getattr(self, name))}

    @cached_property
    def all_fields(self) -> dict[str, Any]:
        """The title, body and badge together with `app_fields`, for a device that shows the notification by itself, as
        our service worker does.
        """
        texts = {"title": self.title} | ({"body": self.body} if self.body else {})
        return texts | self.app_fields | ({} if self.badge is None else {"badge": self.badge})

    @cached_property
    def as_json(self) -> bytes:
        return compact_json(self.all_fields)


class Recipient(msgspec.Struct, frozen=True):
    """A device. For Web Push, ``token`` is the endpoint, and ``keys`` has ``p256dh`` and ``auth``."""

    token: str
    keys: Mapping[str, str] = msgspec.field(default_factory=dict)
    registered_at: float = 0.0

    def __repr__(self) -> str:
        return f"Recipient(registered_at={self.registered_at!r})"  # the token and the keys are secrets


class Verdict(StrEnum):
    """What the pusher does about one device."""

    SENT = "sent"
    """The provider has taken the notification."""
    GONE = "gone"
    """The token will never work again: remove this registration."""
    RETRY = "retry"
    """Send again with backoff, until the TTL ends."""
    FAIL = "fail"
    """Give up, and keep the registration."""
    RENEW = "renew"
    """Our credentials have expired: call `Provider.renew`, and send again. A second time in a row, it means `HALT`."""
    HALT = "halt"
    """Our settings are wrong: keep notifications and tokens, probe now and then, and tell `doctor`."""


@dataclass(frozen=True, slots=True)
class SendResult:
    """The outcome for one device. ``reason`` goes into receipts, so it must hold no token or key."""

    verdict: Verdict
    reason: str = ""
    retry_after_s: float = 0.0
    """With `Verdict.RETRY`: the least delay."""
    slow_down: bool = False
    """With `Verdict.RETRY`: we send too fast, so bulk sends get a lower rate."""
    suspect: bool = False
    """With `Verdict.FAIL`: the fault may be ours. If most devices fail like this, it counts as `Verdict.HALT`."""
    suspend: bool = False
    """With `Verdict.FAIL`: send no more to this device until it registers again, or the settings change."""
    too_large: bool = False
    """With `Verdict.FAIL`: the size may be the cause, so a large notification is sent again, shortened."""
    quota: Literal["app", "device"] | None = None
    """With `Verdict.RETRY`: whose quota is spent. The app's holds the whole category. Neither is an outage."""
    renews_at: float = 0.0
    """With ``quota``: the Unix time until which it waits."""
    may_be_uninstalled: bool = False
    """With ``suspect``: an uninstalled app gets this answer too, so it is suspect only until a send has worked."""
    split: bool = False
    """With `Verdict.FAIL`: an unnamed token has had the whole request refused, so each half is sent by itself."""
    skip: bool = False
    """With `Verdict.FAIL`: nothing is wrong, as when the user has not agreed, so the receipt is ``skipped``."""
    deferred_s: float | None = None
    """With `Verdict.RETRY`: no request was made, so it counts as no attempt, and waits this long."""


SENT = SendResult(Verdict.SENT)


@dataclass(frozen=True, slots=True)
class ProviderLimits:
    """How many devices a provider takes in one request and in a second.

    ``rate_per_s`` counts devices, for each pusher. The operator can change it with ``--rate``.
    """

    devices_per_request: int = 1
    rate_per_s: int = 10_000


@dataclass(frozen=True, slots=True)
class ProviderOption:
    """An option of ``lanyinglog provider add``, and a key of the provider's settings: ``key_id`` is ``--key-id``.

    The setting of a ``list`` is a list of text, that of a ``flag`` is true, and that of a file is the file's text.
    A second flag that begins with ``--no-`` removes the setting of a ``flag``, and makes that of a ``switch`` false.
    """

    name: str
    help: str
    kind: Literal["text", "list", "flag", "switch", "file", "pem_file"] = "text"
    required: bool = False

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")


class Provider(ABC):
    """A push service. The constructor gets the settings that were given, and raises `ConfigError` if one is wrong."""

    options: ClassVar[tuple[ProviderOption, ...]] = ()
    limits: ClassVar[ProviderLimits] = ProviderLimits()
    takes_silent: ClassVar[bool] = False
    """Whether it can wake an app without showing anything. If not, its devices skip silent notifications."""
    needs_template: ClassVar[bool] = False
    """Whether it sends only templates that its vendor has approved. Its devices skip all other notifications."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self.settings = settings

    @classmethod
    def generated_settings(cls) -> dict[str, Any]:
        """Settings that ``provider add`` stores unless they are given, such as a new key."""
        return {}

    def describe(self) -> dict[str, str]:
        """Facts for ``provider list``. They are also stored in the log, so they must hold no secret."""
        return {}

    def warnings(self) -> list[str]:
        """What is likely to be wrong with settings that the constructor accepts, for ``provider add`` and `doctor`."""
        return []

    def login_request(self, now: float) -> HttpRequest | None:
        """A request that must be answered before the next send, such as one for an OAuth token."""
        return None

    def login_outcome(self, response: HttpResponse, now: float) -> SendResult | None:
        """Reads the response to `login_request`. Returns None on success, or else the result of the waiting sends."""
        return None

    def renew(self, now: float) -> None:  # noqa: B027 - most providers have nothing to renew
        """Discards the credentials that the provider has called expired."""

    @abstractmethod
    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest | SendResult:
        """The request for up to ``limits.devices_per_request`` devices, or the result for all if none is needed."""

    @abstractmethod
    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        """Reads ``response``, and returns one result for each of ``devices``. Decide by codes, never by the text of a
        message.
        """
