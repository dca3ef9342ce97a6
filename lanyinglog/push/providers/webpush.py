"""Web Push (RFC 8030), with VAPID (RFC 8292). Statuses are read as Mozilla's autopush documents them.

A browser's subscription is bound to our public key, so a new key voids every subscription.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from lanyinglog.errors import ConfigError
from lanyinglog.format.notifications import compact_json
from lanyinglog.push.addresses import HttpOrigin
from lanyinglog.push.http import HttpRequest, HttpResponse, json_object, retry_after_s
from lanyinglog.push.providers.base import SENT, Provider, ProviderOption, PushContent, Recipient, SendResult, Verdict
from lanyinglog.push.providers.credentials import p256_key
from lanyinglog.push.providers.overrides import overridden
from lanyinglog.push.providers.rows import DEFAULT_CONTACT
from lanyinglog.push.providers.tokens import from_base64, parse_endpoint, subscription_keys, to_base64
from lanyinglog.push.providers.webpush_encryption import CURVE, PLAINTEXT_BYTES_MAX, encrypt, public_bytes

TTL_S_MAX = 28 * 86_400
"""Mozilla keeps a message for 30 days, and Google for 28."""
TOKEN_VALID_S = 12 * 3_600
"""RFC 8292 allows 24 hours. Half of that leaves room for a clock that is ahead."""
TOKEN_USED_S = 3 * 3_600
TOKENS_MAX = 256
"""Signed tokens that are kept: one for each origin."""
SERVICES = (
    "fcm.googleapis.com",
    "android.googleapis.com",
    "jmt17.google.com",  # Chromium
    "*.push.services.mozilla.com",
    "*.push.apple.com",
    "*.notify.windows.com",
)
"""Users supply their endpoints, so without this list they could make the pusher post to any server."""

_PRIVATE_DOMAINS = frozenset(
    ("localhost", "localdomain", "local", "internal", "lan", "home", "corp", "arpa", "test", "example", "invalid")
)
"""Reserved or customary for names that exist only in a private network, or not at all."""
_SERVICE = re.compile(r"(?:\*\.)?[a-z0-9_.:-]+")


class WebPush(Provider):
    """Browsers: Chrome, Edge, Firefox and Safari."""

    takes_silent = False  # Safari revokes a subscription after three pushes that show nothing
    options = (
        ProviderOption("key", "The private VAPID key, as PEM or base64url. By default a new key is made.", "file"),
        ProviderOption("contact", "A mailto: or https: URL at which push services can reach you."),
        ProviderOption("service", "Also allow endpoints on this host, or on *.DOMAIN. Can be repeated.", "list"),
    )

    def __init__(self, settings: Mapping[str, Any]) -> None:
        super().__init__(settings)
        if "key" not in settings:
            raise ConfigError("webpush needs --key")
        self._key = _vapid_key(settings["key"])
        self._public_key = to_base64(public_bytes(self._key))
        self._contact = _contact(settings.get("contact", DEFAULT_CONTACT))
        self._services = tuple(map(_service, settings.get("service", ())))
        self._tokens: dict[HttpOrigin, tuple[float, str]] = {}

    @classmethod
    def generated_settings(cls) -> dict[str, Any]:
        return {"key": to_base64(ec.generate_private_key(CURVE).private_numbers().private_value.to_bytes(32))}

    def describe(self) -> dict[str, str]:
        return {"public_key": self._public_key, "contact": self._contact}

    def warnings(self) -> list[str]:
        if _has_public_host(self._contact):
            return []
        remedy = "give --contact an address in a public domain"
        return [f"Apple may refuse every push to Safari with the contact {self._contact!r:.60}: {remedy}"]

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> HttpRequest | SendResult:
        (device,) = devices
        plain = content.as_json
        if content.overrides:
            plain = compact_json(overridden(content.all_fields, content.overrides, "id"))
        if len(plain) > PLAINTEXT_BYTES_MAX:
            reason = f"it has {len(plain):,} bytes; Web Push takes 3,993"
            return SendResult(Verdict.FAIL, reason, too_large=True)
        try:
            origin, target = parse_endpoint(device.token)
            is_known = origin.scheme == "https" and origin.port == 443 and _is_among(origin.host, SERVICES)
            if not is_known and not _is_among(origin.host, self._services):
                return SendResult(Verdict.FAIL, f"{origin} is not a known push service: allow it with --service")
            body = encrypt(plain, *subscription_keys(device.keys))
        except ValueError as error:
            return SendResult(Verdict.GONE, f"the subscription is malformed: {error}")
        headers = {
            "authorization": self._authorization(origin, now),
            "content-encoding": "aes128gcm",
            "content-type": "application/octet-stream",
            "ttl": str(content.ttl_s(now, TTL_S_MAX)),
            "urgency": "high" if content.urgent else "normal",
        }
        if content.collapse:  # the push service can read this header, and allows only 32 letters and digits
            headers["topic"] = hashlib.sha256(content.collapse.encode()).hexdigest()[:32]
        return HttpRequest(f"{origin}{target}", headers, body)

    def _authorization(self, origin: HttpOrigin, now: float) -> str:
        signed_at, header = self._tokens.get(origin, (0.0, ""))
        if not header or not 0 <= now - signed_at < TOKEN_USED_S:
            claims = {"aud": str(origin), "exp": int(now) + TOKEN_VALID_S, "sub": self._contact}
            header = f"vapid t={jwt.encode(claims, self._key, 'ES256')}, k={self._public_key}"
            if len(self._tokens) >= TOKENS_MAX:
                self._tokens.clear()
            self._tokens[origin] = now, header
        return header

    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        status = response.status
        if 200 <= status < 300:
            return (SENT,)
        if status in (404, 410):
            return (SendResult(Verdict.GONE, f"{status}: the subscription has ended"),)
        if status == 403 and response.json().get("reason") == "BadJwtToken":  # Apple
            return (SendResult(Verdict.FAIL, "403 BadJwtToken: check --contact, and the clock", suspect=True),)
        if status in (401, 403) and not _is_among(parse_endpoint(devices[0].token).origin.host, SERVICES):
            reason = f"{status}: the push service denies access: check who may publish there, or else the VAPID key"
            return (SendResult(Verdict.FAIL, reason, suspect=True),)
        if status in (401, 403) or response.json().get("reason") == "VapidPkHashMismatch":
            return (SendResult(Verdict.FAIL, f"{status}: the push service rejects our VAPID key", suspect=True),)
        if status in (406, 408, 429) or status >= 500:  # Microsoft throttles with 406
            return (SendResult(Verdict.RETRY, f"HTTP {status}", retry_after_s(response, now) or 0.0),)
        return (SendResult(Verdict.FAIL, f"HTTP {status}", too_large=status == 413),)


def _is_among(host: str, services: Sequence[str]) -> bool:
    return any(host.endswith(service[1:]) if service[0] == "*" else host == service for service in services)


def _vapid_key(text: str) -> ec.EllipticCurvePrivateKey:
    """Reads PEM, the 32 bytes in base64url that most libraries use, or the JSON of ``web-push generate-vapid-keys``."""
    if "-----BEGIN" in text:
        return p256_key(text, "--key")
    if not text.strip():
        raise ConfigError("--key is not a private VAPID key: it is empty")
    pair = json_object(text)
    if "{" in text and "privateKey" not in pair:
        cause = "it has no privateKey" if pair else "its JSON is malformed"
        raise ConfigError(f"--key is not a private VAPID key: {cause}")
    try:
        secret = from_base64(pair.get("privateKey", text.strip()))
        if len(secret) == 65:
            raise ConfigError("--key holds a public key, and the private one is needed")
        if len(secret) != 32:
            raise ValueError
        key = ec.derive_private_key(int.from_bytes(secret), CURVE)
        if "publicKey" in pair and from_base64(pair["publicKey"]) != public_bytes(key):
            raise ConfigError("the publicKey in --key does not belong to its privateKey")
    except ValueError:
        forms = "PEM, 43 characters of base64url, or the JSON of `web-push generate-vapid-keys --json`"
        raise ConfigError(f"--key is not a private VAPID key, which is {forms}") from None
    return key


def _contact(text: str) -> str:
    if re.fullmatch(r"[^\s@:]+@[^\s@]+", text):
        return "mailto:" + text
    if not re.fullmatch(r"mailto:[^\s@]+@[^\s@]+|https://\S+", text):
        raise ConfigError(f"--contact must be an e-mail address or an https:// URL, not {text!r:.99}")
    return text


def _has_public_host(contact: str) -> bool:
    try:
        url = contact if contact.startswith("https:") else "https://" + contact.rpartition("@")[2]
        host = parse_endpoint(url.partition("#")[0]).origin.host
    except ValueError:
        return False
    ending = host.rpartition(".")[2]
    return "." in host and not ending.isdecimal() and ending not in _PRIVATE_DOMAINS


def _service(text: str) -> str:
    if not _SERVICE.fullmatch(text.lower()) or text.count(":") == 1:
        raise ConfigError(f"--service must be a host without scheme and port, or *.DOMAIN, not {text!r:.99}")
    return text.lower()
