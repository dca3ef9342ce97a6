"""Firebase Cloud Messaging, HTTP v1, with the OAuth token of a service account.

Sources: Firebase's ``ErrorCode`` reference and "Throttling and quotas", and ``messaging.py`` of firebase-admin.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote, urlencode

import jwt

from lanyinglog.format.notifications import compact_json
from lanyinglog.push.http import HttpRequest, HttpResponse, members, retry_after_s
from lanyinglog.push.providers.apns import apple_headers, apple_payload, collapse_id
from lanyinglog.push.providers.base import (
    SENT,
    Provider,
    ProviderLimits,
    ProviderOption,
    PushContent,
    Recipient,
    SendResult,
    Verdict,
)
from lanyinglog.push.providers.credentials import URL_OPTION, base_url, checked_url, rsa_key, service_account
from lanyinglog.push.providers.overrides import overridden
from lanyinglog.push.rows import encode_json, without_none

URL = "https://fcm.googleapis.com"
SCOPE = "https://www.googleapis.com/auth/firebase.messaging"
TTL_S_MAX = 28 * 86_400
TOKEN_VALID_S = 3_600
QUOTA_RETRY_S = 60
SERVER_ERROR_RETRY_S = 10

_FCM_ERROR = "type.googleapis.com/google.firebase.fcm.v1.FcmError"
_INSTALLATION_ID = re.compile(r"[A-Za-z0-9_-]{22}")
"""These succeed registration tokens, which are much longer, and which firebase-admin 7.8 calls deprecated."""
_SOURCE = "the Firebase console, under Project settings, Service accounts"
_PROTECTED = (
    *("token", "fid", "topic", "condition", "apns.live_activity_token"),
    *("android.restricted_package_name", "apns.headers.apns-topic"),
    *("data.id", "apns.payload.id", "android.data", "webpush.data"),  # the last two would replace all of data
)


class Fcm(Provider):
    """Android devices with Google's services, and other apps that use Firebase."""

    options = (ProviderOption("key", "The JSON key file of a service account.", "file", required=True), URL_OPTION)
    limits = ProviderLimits(rate_per_s=600_000 // 60)
    takes_silent = True

    def __init__(self, settings: Mapping[str, Any]) -> None:
        super().__init__(settings)
        fields = ("project_id", "client_email", "private_key", "token_uri")
        self._account = service_account(settings["key"], fields, _SOURCE)
        self._key = rsa_key(self._account["private_key"], "the private_key in --key")
        self._token_url = checked_url(self._account["token_uri"], "the token_uri in --key")
        self._url = base_url(settings, URL)
        self._send_url = f"{self._url}/v1/projects/{quote(self._account['project_id'], safe=':')}/messages:send"
        self._bearer, self._renew_at = "", 0.0
        self._last: tuple[PushContent, int, bytes] | None = None  # with its TTL, and the members of its message

    def describe(self) -> dict[str, str]:
        return {"project": self._account["project_id"], "account": self._account["client_email"], "url": self._url}

    def renew(self, now: float) -> None:
        self._renew_at = 0.0

    def login_request(self, now: float) -> HttpRequest | None:
        if now < self._renew_at:
            return None
        claims = {"iss": self._account["client_email"], "scope": SCOPE, "aud": self._token_url}
        key_id = self._account.get("private_key_id")
        header = {"kid": key_id} if isinstance(key_id, str) else None
        assertion = jwt.encode(claims | {"iat": int(now), "exp": int(now) + TOKEN_VALID_S}, self._key, "RS256", header)
        form = urlencode({"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": assertion})
        return HttpRequest(self._token_url, {"content-type": "application/x-www-form-urlencoded"}, form.encode())

    def login_outcome(self, response: HttpResponse, now: float) -> SendResult | None:
        answer = response.json()
        token, valid_s = answer.get("access_token"), answer.get("expires_in")
        if response.status == 200 and isinstance(token, str) and re.fullmatch(r"[!-~]+", token):
            valid_s = valid_s if isinstance(valid_s, int) and 0 < valid_s < TOKEN_VALID_S else TOKEN_VALID_S
            self._bearer, self._renew_at = f"Bearer {token}", now + 0.9 * valid_s
            return None
        reason = f"no OAuth token: {_reason(response.status, answer.get('error'))}"
        if 400 <= response.status < 500 and response.status not in (408, 429):
            return SendResult(Verdict.HALT, f"{reason}: check that the key still exists, and the pusher's clock")
        return SendResult(Verdict.RETRY, reason, retry_after_s(response, now) or 0.0)

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest | SendResult:
        (device,) = devices
        ttl_s = content.ttl_s(now, TTL_S_MAX)
        if self._last is None or self._last[0] is not content or self._last[1] != ttl_s:
            self._last = content, ttl_s, encode_json(self._message(content, now))[1:-1]
        name, rest = b"fid" if _INSTALLATION_ID.fullmatch(device.token) else b"token", self._last[2]
        body = b'{"message":{"%s":%s%s%s}}' % (name, encode_json(device.token), b"," if rest else b"", rest)
        headers = {"authorization": self._bearer, "content-type": "application/json; charset=UTF-8"}
        return HttpRequest(self._send_url, headers, body)

    def _message(self, content: PushContent, now: float) -> Mapping[str, Any]:
        """Builds the FCM message for ``content`` without a token, so that the devices of a broadcast share it."""
        message = {
            # FCM takes only text here, and reserves some keys. So the caller's data is one value, as JSON.
            "data": {name: _as_text(value) for name, value in content.app_fields.items()},
            "android": _for_android(content, now),
            "apns": _for_apple(content),
        }
        if not content.silent:
            message["notification"] = without_none(title=content.title, body=content.body or None, image=content.image)
        return overridden(message, content.overrides, *_PROTECTED)

    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        return (SENT if response.status == 200 else _failure(response, now),)


def _for_android(content: PushContent, now: float) -> dict[str, Any]:
    """Builds the ``android`` part of an FCM message. Android lowers the priority of an app whose urgent messages show
    nothing, so a silent one is not urgent.
    """
    shown = without_none(
        tag=collapse_id(content),
        sound=content.sound,
        notification_count=content.badge,
        channel_id=content.vendor.get("channel_id"),
    )
    return without_none(
        ttl=f"{content.ttl_s(now, TTL_S_MAX)}s",
        priority="high" if content.urgent and not content.silent else "normal",
        notification=None if content.silent else shown,
        collapse_key=collapse_id(content) if content.collapse else None,
    )


def _for_apple(content: PushContent) -> dict[str, Any]:
    """Builds the ``apns`` part of an FCM message.

    It is what `Apns` sends, without what FCM adds from ``notification`` and ``data``, which would count twice.
    """
    own = apple_payload(content)
    whole = overridden(own, content.apns_overrides, "id")
    payload = {name: value for name, value in whole.items() if value != own.get(name)}
    if isinstance(aps := whole.get("aps"), Mapping):
        payload["aps"] = {
            name: value for name, value in aps.items() if name != "alert" or value != own["aps"].get(name)
        }
    return {"headers": apple_headers(content), "payload": payload}


def _as_text(value: object) -> str:
    return value if isinstance(value, str) else compact_json(value).decode()


def _failure(response: HttpResponse, now: float) -> SendResult:
    status, error = response.status, response.json().get("error")
    error = error if isinstance(error, dict) else {}
    code = _fcm_code(error.get("details"))
    reason, asked_s = _reason(status, code or error.get("status")), retry_after_s(response, now) or 0.0
    if code == "UNREGISTERED":
        return SendResult(Verdict.GONE, reason)
    if code == "SENDER_ID_MISMATCH":
        return SendResult(Verdict.FAIL, f"{reason}: the token belongs to another Firebase project", suspect=True)
    if code in ("THIRD_PARTY_AUTH_ERROR", "APNS_AUTH_ERROR"):  # Android devices are not affected, so it is no halt
        return SendResult(Verdict.RETRY, f"{reason}: check the APNs or Web Push key in Firebase", QUOTA_RETRY_S)
    if status == 401:
        return SendResult(Verdict.RENEW, reason)
    if status in (403, 404):
        return SendResult(Verdict.HALT, f"{reason}: check the project, and that the account may use the FCM API")
    if status == 429:
        return SendResult(Verdict.RETRY, reason, max(asked_s, QUOTA_RETRY_S), slow_down=True)
    if status >= 500:
        return SendResult(Verdict.RETRY, reason, max(asked_s, SERVER_ERROR_RETRY_S))
    if status == 400 and _blames_token(error):
        return SendResult(Verdict.FAIL, f"{reason}: it is no token of FCM", suspend=True)
    return SendResult(Verdict.FAIL, reason, too_large=status in (400, 413))  # no code tells the size from the token


def _blames_token(error: dict[str, Any]) -> bool:
    """Whether ``error`` says that the token is invalid. Its code can't tell, because faults of a message share it."""
    if "not a valid FCM registration token" in str(error.get("message")):
        return True
    violations = (violation for detail in members(error, "details") for violation in members(detail, "fieldViolations"))
    fields = (violation.get("field") for violation in violations if isinstance(violation, dict))
    return any(field in ("message.token", "message.fid") for field in fields)


def _fcm_code(details: object) -> object:
    for detail in details if isinstance(details, list) else ():
        if isinstance(detail, dict) and detail.get("@type") == _FCM_ERROR:
            return detail.get("errorCode")
    return None


def _reason(status: int, code: object) -> str:
    return f"{status} {code}" if isinstance(code, str) and re.fullmatch(r"[A-Za-z_]{1,40}", code) else f"HTTP {status}"
