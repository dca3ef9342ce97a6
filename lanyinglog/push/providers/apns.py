"""The Apple Push Notification service, with token-based authentication.

Sources: Apple's "Sending notification requests to APNs", "Handling notification responses from APNs",
"Generating a remote notification" and "Pushing background updates to your App".
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import Any

import jwt

from lanyinglog.errors import ConfigError
from lanyinglog.format.notifications import compact_json
from lanyinglog.push.http import HttpRequest, HttpResponse, retry_after_s
from lanyinglog.push.providers.base import SENT, Provider, ProviderOption, PushContent, Recipient, SendResult, Verdict
from lanyinglog.push.providers.credentials import URL_OPTION, base_url, p256_key
from lanyinglog.push.providers.overrides import overridden
from lanyinglog.push.providers.tokens import check_token

PRODUCTION = "https://api.push.apple.com"
SANDBOX = "https://api.sandbox.push.apple.com"
COLLAPSE_BYTES_MAX = 64
TOKEN_USED_S = 50 * 60
"""Apple rejects a token after 60 minutes."""
TOKEN_KEPT_S = 20 * 60
"""It also rejects one that replaces another sooner than this."""
SERVER_ERROR_RETRY_S = 15 * 60

_WRONG_DEVICE = frozenset(("BadDeviceToken", "DeviceTokenNotForTopic"))
_WRONG_APP = frozenset(("BadTopic", "MissingTopic", "TopicDisallowed"))


def collapse_id(content: PushContent) -> str:
    """Returns the value of ``apns-collapse-id``: the collapse key or else the id, hashed if it does not fit. A device
    shows one notification for each value, so without a collapse key this hides a repeated send.
    """
    key = content.collapse or content.id
    fits = len(key) <= COLLAPSE_BYTES_MAX and key.isascii() and key.isprintable() and key == key.strip()
    return key if fits else hashlib.sha256(key.encode()).hexdigest()


def apple_headers(content: PushContent) -> dict[str, str]:
    """Returns the APNs headers that say how ``content`` is delivered. FCM passes the same on. Apple refuses priority 10
    for a silent notification.
    """
    return {
        "apns-push-type": "background" if content.silent else "alert",
        "apns-priority": "10" if content.urgent and not content.silent else "5",
        "apns-expiration": str(int(content.expires_at)),
        "apns-collapse-id": collapse_id(content),
    }


def apple_payload(content: PushContent) -> dict[str, Any]:
    """Returns the JSON payload of APNs for ``content``, without the caller's overrides."""
    if content.silent:
        return {"aps": {"content-available": 1}} | content.app_fields
    alert = {"title": content.title} | ({"body": content.body} if content.body else {})
    # mutable-content lets a service extension of the app attach the image, and send the receipt "delivered".
    aps: dict[str, Any] = {"alert": alert, "sound": content.sound or "default", "mutable-content": 1}
    if content.badge is not None:
        aps["badge"] = content.badge
    if content.actions:  # iOS shows only the buttons of a category that the app has registered
        aps["category"] = ".".join(action["id"] for action in content.actions)
    return {"aps": aps} | content.app_fields


class Apns(Provider):
    """iPhones, iPads and Macs."""

    takes_silent = True
    options = (
        ProviderOption("key", "The file AuthKey_ID.p8 from your Apple developer account.", "pem_file", required=True),
        ProviderOption("key_id", "The key's ID: 10 letters and digits.", required=True),
        ProviderOption("team", "Your team's ID: 10 letters and digits.", required=True),
        ProviderOption("app", "The app's bundle ID, such as com.example.shop.", required=True),
        ProviderOption("sandbox", "Send to development builds.", "flag"),
        URL_OPTION,
    )

    def __init__(self, settings: Mapping[str, Any]) -> None:
        super().__init__(settings)
        self._key = p256_key(settings["key"], "--key")
        for flag, value in (("--key-id", settings["key_id"]), ("--team", settings["team"])):
            if not re.fullmatch(r"[A-Za-z0-9]{1,32}", value):
                raise ConfigError(f"{flag} must be letters and digits, such as ABC123DEFG, not {value!r:.40}")
        if not re.fullmatch(r"[A-Za-z0-9.-]{1,200}", settings["app"]):
            raise ConfigError(f"--app must be a bundle ID, such as com.example.shop, not {settings['app']!r:.99}")
        self._url = base_url(settings, SANDBOX if settings.get("sandbox") else PRODUCTION)
        self._bearer, self._signed_at = "", 0.0

    def describe(self) -> dict[str, str]:
        shown = {name: self.settings[name] for name in ("app", "team", "key_id")}
        return shown | {"environment": "sandbox" if self.settings.get("sandbox") else "production", "url": self._url}

    def renew(self, now: float) -> None:
        if not 0 <= now - self._signed_at < TOKEN_KEPT_S:
            self._bearer = ""

    def _authorization(self, now: float) -> str:
        if not self._bearer or now - self._signed_at >= TOKEN_USED_S:
            claims, header = {"iss": self.settings["team"], "iat": int(now)}, {"kid": self.settings["key_id"]}
            self._bearer, self._signed_at = "bearer " + jwt.encode(claims, self._key, "ES256", header), now
        return self._bearer

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest | SendResult:
        (device,) = devices
        try:
            check_token("apns", device.token)  # it becomes a part of the path
        except ValueError as error:
            return SendResult(Verdict.GONE, str(error))
        headers = {"authorization": self._authorization(now), "apns-topic": self.settings["app"]}
        headers |= apple_headers(content)
        payload = overridden(apple_payload(content), content.overrides, "id")
        return HttpRequest(f"{self._url}/3/device/{device.token}", headers, compact_json(payload))

    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        return (SENT if response.status == 200 else _failure(response, devices[0], now),)


def _failure(response: HttpResponse, device: Recipient, now: float) -> SendResult:
    status, answer = response.status, response.json()
    code = str(answer.get("reason", ""))
    reason = f"{status} {code}" if re.fullmatch(r"[A-Za-z]{1,40}", code) else f"HTTP {status}"
    if status == 410 and code:  # without Apple's reason it may be another server's, and must remove no device
        ended_ms = answer.get("timestamp")
        if isinstance(ended_ms, int | float) and device.registered_at * 1_000 > ended_ms:
            return SendResult(Verdict.FAIL, f"{reason}, but the device has registered again since")
        return SendResult(Verdict.GONE, reason)
    if code in _WRONG_DEVICE:
        advice = "check --sandbox" if code == "BadDeviceToken" else "check --app"
        return SendResult(Verdict.FAIL, f"{reason}: {advice}", suspect=True, suspend=True)
    if code == "ExpiredProviderToken":
        return SendResult(Verdict.RENEW, f"{reason}: check the pusher's clock")
    if code in _WRONG_APP:
        return SendResult(Verdict.HALT, f"{reason}: check --app")
    if status in (403, 404, 405, 410):
        advice = "check --key, --key-id, --team and --sandbox" if status == 403 else "check --url"
        return SendResult(Verdict.HALT, f"{reason}: {advice}")
    if status == 429 or code in ("IdleTimeout", "Shutdown"):  # the last two are about one connection
        return SendResult(Verdict.RETRY, reason, retry_after_s(response, now) or 0.0)
    if status >= 500:
        return SendResult(Verdict.RETRY, reason, SERVER_ERROR_RETRY_S)
    return SendResult(Verdict.FAIL, reason, too_large=status == 413)
