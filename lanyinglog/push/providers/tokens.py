"""Checks device tokens when they are registered, so that the app gets the error, and not a receipt much later.

It also knows which of the accepted tokens are spellings of one address.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping

from lanyinglog.push.addresses import HttpUrl, parse_url

TOKEN_CHARACTERS_MAX = 2_048
_OPAQUE = ("fcm", "huawei", "console", "xiaomi", "oppo", "vivo", "honor", "meizu", "huawei-android")

_BASE64 = re.compile(r"[A-Za-z0-9_+/-]*={0,2}")
_APNS_TOKEN = re.compile(r"(?:[0-9A-Fa-f]{2}){16,100}")
_ESCAPE = re.compile(r"%[0-9A-Fa-f]{2}")
_NEEDS_NO_ESCAPE = re.compile(r"[A-Za-z0-9._~:-]")
"""What RFC 3986 calls unreserved, and the colon in Chrome's endpoints."""
_NOT_PRINTABLE = re.compile(r"[^!-~]")


def check_token(kind: str, token: str, keys: Mapping[str, str] | None = None) -> None:
    """Raises `ValueError`, which names the cause, if a provider of ``kind`` can't send to this device."""
    if not isinstance(token, str) or not token:
        raise ValueError("a device needs a token, as text; for Web Push it is the subscription's endpoint")
    if kind == "webpush":
        _check_subscription(token, keys)
    elif len(token) > TOKEN_CHARACTERS_MAX:
        raise ValueError(f"a device token has at most {TOKEN_CHARACTERS_MAX:,} characters, not {len(token):,}")
    elif kind == "apns" and not _APNS_TOKEN.fullmatch(token):
        raise ValueError("an APNs token is its bytes as hexadecimal digits, usually 64, without spaces or brackets")
    elif found := _NOT_PRINTABLE.search(token):
        raise ValueError(f"a device token is ASCII without spaces, but this one contains {found[0]!r}")


def spelt_as(provider: str, token: str) -> str | None:
    """Tells by which kind's rules ``token`` has several spellings: ``apns``, ``webpush``, or None for opaque text.

    For a name that is no built-in kind the token's form decides, so that a stored device can be understood without its
    provider's kind.
    """
    if provider in ("apns", "webpush"):
        return provider
    if provider in _OPAQUE:
        return None
    if _APNS_TOKEN.fullmatch(token):
        return "apns"
    return "webpush" if token[:8].lower().startswith(("https://", "http://")) else None


def usual_spellings(provider: str, token: str) -> tuple[str, ...]:
    """How platforms and apps usually write the address ``token``. All its spellings have the same result."""
    if (kind := spelt_as(provider, token)) == "apns":
        return token.lower(), token.upper()
    if kind is None:
        return (token,)
    try:
        origin, target = parse_endpoint(token)
    except ValueError:  # stored without `check_token`. Its first send removes it
        return (token,)
    return (f"{origin}{_ESCAPE.sub(_usual_escape, target)}",)


def _usual_escape(escape: re.Match[str]) -> str:
    """Returns the usual spelling of a percent escape: its character if that needs no escape, and otherwise the escape
    in lower case, as in Edge's endpoints.
    """
    character = chr(int(escape[0][1:], 16))
    return character if _NEEDS_NO_ESCAPE.fullmatch(character) else escape[0].lower()


def parse_endpoint(endpoint: str) -> HttpUrl:
    """Parses a Web Push endpoint as `parse_url` does, and drops a dot at the end of its host. Raises `ValueError`."""
    url = parse_url(endpoint)
    host = url.origin.host
    return url._replace(origin=url.origin._replace(host=host[:-1])) if host.endswith(".") else url


def _check_subscription(endpoint: str, keys: Mapping[str, str] | None) -> None:
    from cryptography.hazmat.primitives.asymmetric import ec  # most clients start faster without it

    try:
        parse_url(endpoint)
    except ValueError as error:
        raise ValueError(f"the subscription's endpoint is not valid: {error}") from None
    point, _ = subscription_keys(keys)
    try:
        ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), point)
    except ValueError:
        raise ValueError("the subscription's keys.p256dh is not a public key on the curve P-256") from None


def subscription_keys(keys: Mapping[str, str] | None) -> tuple[bytes, bytes]:
    """Decodes the browser's public key and its authentication secret from a subscription's ``keys``. Raises
    `ValueError`.
    """
    if not isinstance(keys, Mapping):
        raise ValueError("a Web Push subscription needs keys, with p256dh and auth: send subscription.toJSON()")
    return _key(keys, "p256dh", 65), _key(keys, "auth", 16)


def _key(keys: Mapping[str, str], name: str, size: int) -> bytes:
    if name not in keys:
        raise ValueError(f"the subscription has no keys.{name}: send subscription.toJSON()")
    try:
        key = from_base64(keys[name])
    except ValueError:
        raise ValueError(f"the subscription's keys.{name} is not base64url") from None
    if len(key) != size:
        raise ValueError(f"the subscription's keys.{name} must have {size} bytes, not {len(key)}")
    return key


def from_base64(text: object) -> bytes:
    """Decodes base64url, and also the base64 that ``btoa`` makes, with or without padding. `ValueError`."""
    if not isinstance(text, str) or not _BASE64.fullmatch(text):
        raise ValueError("it is not base64")
    # `urlsafe_b64decode` warns of + and / from Python 3.15 on, and a later version will discard them.
    standard = text.replace("-", "+").replace("_", "/")
    return base64.b64decode(standard + "==")


def to_base64(content: bytes) -> str:
    """Encodes ``content`` as base64url without padding."""
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()
