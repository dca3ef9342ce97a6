"""Registering a device: the batch that does it, and the secret with which a closed app sends receipts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import unquote

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import user_key
from lanyinglog.format.tables import Change
from lanyinglog.push.notifications.commands import CommandType, command
from lanyinglog.push.notifications.languages import check_language
from lanyinglog.push.notifications.owners import owner_puts, shared_key
from lanyinglog.push.notifications.profiles import Device, check_device_size, check_provider, device_id, secret_hash
from lanyinglog.push.notifications.quiet_hours import check_zone
from lanyinglog.push.providers.tokens import check_token
from lanyinglog.push.rows import text
from lanyinglog.push.transaction import PushMessage


class Registration(NamedTuple):
    """The id of a registered device, and its secret. ``applied`` says whether a pusher has stored it already."""

    device: str
    secret: str
    applied: bool = False


def registration_batch(
    user: str,
    provider: str,
    token: str | Mapping[str, Any],
    *,
    zone: str | None,
    random: str,
    language: str | None = None,
    kind: str | None = None,
    is_given: bool = False,
    replaces: Device | None = None,
) -> tuple[Registration, tuple[Change | PushMessage, ...]]:
    """The messages that register a device, which must be published atomically. Raises `BadRequest`.

    The puts name the device's owner. They depend on no earlier value, so whoever comes last in the log has the device,
    from that moment on. ``random`` is the unguessable part of the secret, without dots. ``kind`` is that of a named
    provider, and ``is_given`` is for `owner_puts`. With ``replaces``, it counts only if the user still has that device.
    """
    token, keys = parse_token(check_provider(provider), token, kind)
    device, secret = device_id(provider, token), f"{user_key(user)}.{random}"
    shared = shared_key(provider, token)
    register = command(
        CommandType.REGISTER,
        user,
        provider=provider,
        token=token,
        keys=keys or None,
        secret=secret_hash(secret),
        zone=None if zone is None else check_zone(zone),
        language=None if language is None else check_language(language),
        shared=shared,
        replaces=replaces and replaces.id,
    )
    puts = owner_puts(provider, token, user, is_given=is_given)
    return Registration(device, secret), (*puts, register)


def if_known(check: Callable[[str], str], value: str | None, warn: Callable[[str], None]) -> str | None:
    """Returns the zone or language ``value`` as ``check`` spells it, or warns and returns None if ``check`` refuses it.

    An odd value from a platform must not cost its user all notifications.
    """
    try:
        return check(value) if isinstance(value, str) else value
    except BadRequest as error:
        warn(f"{error.message}. The device is registered without it")
        return None


def parse_token(provider: str, token: object, kind: str | None = None) -> tuple[str, dict[str, str]]:
    """The token and keys of a device, from a provider's token or a browser's subscription. Raises `BadRequest`."""
    keys: Any = {}
    if isinstance(token, Mapping):
        keys, token = token.get("keys", {}), token.get("endpoint")
    if not isinstance(token, str) or not token or not isinstance(keys, Mapping):
        raise BadRequest("a device needs its provider's token as text, or a subscription with endpoint and keys")
    try:
        keys = {text(name): text(key) for name, key in keys.items()}
        check_device_size(text(token), keys)
        check_token(kind or provider, token, keys)
    except (ValueError, TypeError) as error:
        raise BadRequest(f"this is no device of {provider}: {error}") from None
    return token, keys


def user_of_secret(secret: object) -> str | None:
    """The user that ``secret`` claims to be of. Only the user's profile can tell whether that is true."""
    user = unquote(secret.partition(".")[0]) if isinstance(secret, str) else ""
    try:
        user_key(user)
    except BadRequest:
        return None
    return user
