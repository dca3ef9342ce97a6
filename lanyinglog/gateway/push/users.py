"""The routes with which an app manages its user's devices and preferences, and reports receipts.

The user is that of the token. An app that is closed, or whose session has ended, has no fresh token. So a receipt, a
sign-out and a browser's new subscription may show their device's secret instead.
"""

from __future__ import annotations

import hmac
import time
from http import HTTPStatus
from typing import TYPE_CHECKING

from lanyinglog.access.rights import Rights
from lanyinglog.errors import BadRequest, BadToken, Forbidden
from lanyinglog.gateway.http.responses import JSON, Refused, Response, as_json
from lanyinglog.gateway.push.local_log import LocalLog, push_of
from lanyinglog.gateway.reads.freshness import MIN_SEQ
from lanyinglog.gateway.routing.json_body import read_object
from lanyinglog.gateway.routing.parameters import Parameter
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.writes.publish import TIMEOUT

if TYPE_CHECKING:
    from lanyinglog.push.notifications.profiles import Device

RECEIPTS_S_MAX = 20
"""For each user, of the requests with a device secret. No key's rate limit applies to those."""
DEVICE_SCHEMA = {"type": "string", "pattern": "^[0-9a-f]{32}$"}
PROVIDER_SCHEMA = {"type": "string", "pattern": "^[a-z][a-z0-9_-]{0,31}$"}


class NoWebPush(Refused):
    """No pusher has a VAPID key. The code tells it from the 404 of a wrong URL."""

    code = "no_webpush"
    advice = "the operator sets it up with lanyinglog provider add webpush"


def _device_id(text: str) -> str:
    from lanyinglog.push.notifications.profiles import check_device_id

    return check_device_id(text)


def _provider(text: str) -> str:
    from lanyinglog.push.notifications.profiles import check_provider

    return check_provider(text)


_PROVIDER = Parameter(
    "provider", "The name of a Web Push provider. The default is webpush.", _provider, PROVIDER_SCHEMA
)
_DEVICE = Parameter(
    "device", "The device's id, from its registration. Required with a token.", _device_id, DEVICE_SCHEMA
)


async def _key(request: Request) -> Response:
    """Get the public VAPID key, which a browser needs to subscribe to Web Push."""
    from lanyinglog.client.push.providers import web_push_key
    from lanyinglog.push.providers.kinds import add_command

    name = request.values[_PROVIDER.name] or "webpush"
    key = await web_push_key(LocalLog(request), name)
    if key is None:
        why = f"no pusher has a key for Web Push: run {add_command(name, 'webpush')}, and keep a pusher running"
        raise NoWebPush(HTTPStatus.NOT_FOUND, why)
    return as_json({"public_key": key})


async def _register(request: Request) -> Response:
    """Register a device for the token's user. It is taken from any other user, but only the backend gives an OpenID
    to a user. Repeat this at each start of the app. A service worker replaces its subscription with the header
    Authorization: Device SECRET, and the auth key of the old subscription as previous_auth.
    """
    from lanyinglog.client.push.providers import check_announced

    if request.device_secret is not None:
        return await _replace_subscription(request, request.device_secret)
    body = await read_object(request, ("provider", "token", "zone", "language", "previous_auth"), is_own=True)
    provider, token = body.get("provider", ""), body.get("token", "")
    await check_announced(LocalLog(request), provider)
    await _check_removals(request, request.rights.push_user(), provider, token)
    user, zone, language = request.rights.push_user(), body.get("zone"), body.get("language")
    new = await push_of(request).add_device(user, provider, token, zone=zone, language=language, is_app=True)
    return as_json(new._asdict())


async def _replace_subscription(request: Request, secret: str) -> Response:
    """Replaces the Web Push subscription of the device that has ``secret``, if the request also has its old auth key.

    The secret is in every receipt's header, so it alone must not direct a user's notifications elsewhere.
    """
    from lanyinglog.client.push.providers import kind_of

    user, old = await _admit_device(request, secret, advice="register with the user's token")
    body, push = await read_object(request, ("provider", "token", "previous_auth"), is_own=True), push_of(request)
    is_browser = body.get("provider") == old.provider and await kind_of(LocalLog(request), old.provider) == "webpush"
    given, auth = body.get("previous_auth"), old.keys.get("auth")
    if not (is_browser and auth and hmac.compare_digest(ascii(given), ascii(auth))):
        raise BadToken("a device's secret replaces only its own Web Push subscription, and needs previous_auth")
    token = body.get("token", "")
    await _check_removals(request, user, old.provider, token)
    new = await push.add_device(user, old.provider, token, zone=None, language=old.language, is_app=True, replaces=old)
    if new.applied:  # another request may have replaced the old device first
        await _admit_device(request, new.secret, advice="register with the user's token")
    return as_json(new._asdict())


async def _check_removals(request: Request, user: str, provider: str, token: object) -> None:
    """Raises `Forbidden` for a new device of a user who has removed too many today."""
    from lanyinglog.push import names
    from lanyinglog.push.notifications import profiles, registrations

    row = await LocalLog(request).table(names.USERS_TABLE).get(names.profile_key(user), linearizable=False)
    profile = profiles.profile_of(row)
    if profile.removals_on(time.time()) < profiles.REMOVALS_PER_DAY_MAX:
        return
    if profiles.device_id(provider, registrations.parse_token(provider, token)[0]) not in profile.devices:
        refusal = Forbidden(
            f"this user has removed or replaced {profiles.REMOVALS_PER_DAY_MAX} devices today, and can add another"
            " after midnight UTC"
        )
        refusal.advice = "register the same token at each start of the app, and do not make a new one"
        raise refusal


async def _devices(request: Request) -> Response:
    """List the devices of the token's user, without their tokens."""
    devices = await push_of(request).devices(request.rights.push_user())
    return as_json({"devices": [device.to_json() for device in devices]})


async def _unregister(request: Request) -> Response:
    """Remove a device from the token's user, if it is there. Instead of a token, an app may send the header
    Authorization: Device SECRET, which removes that device. Then 401 means that it is signed out already, and
    403 that the named device has other secrets.
    """
    device = request.values[_DEVICE.name]
    secret = request.device_secret
    if secret is None:
        user = request.rights.push_user()
    else:
        try:
            user, own = await _admit_device(request, secret, advice="to sign out, nothing more is needed")
        except BadToken:
            await _check_signed_out(request, secret, device)
            raise
        if device not in (None, own.id, *own.aliases):
            refusal = Forbidden("a device's secret removes only that device")
            refusal.advice = "leave out ?device=ID, or send the user's token"
            raise refusal
        device = own.id
    if device is None:
        raise BadRequest("name the device with ?device=ID: its registration returned the id")
    return as_json({"applied": await push_of(request).unregister(user, device)})


async def _check_signed_out(request: Request, secret: str, device: str | None) -> None:
    """Raises `Forbidden` if ``device`` is still registered for the user that the refused ``secret`` names. Apps take
    401 for a sign-out. Only who has a device's token knows its id, so this tells a stranger nothing.
    """
    from lanyinglog.push.notifications.registrations import user_of_secret  # most nodes never need it

    user = user_of_secret(secret)
    if not (user and device):
        return
    devices = await push_of(request).devices(user)
    if any(device in (registered.id, *registered.aliases) for registered in devices):
        refusal = Forbidden("the device is still registered, and this secret is outdated or not yet applied")
        refusal.advice = "send the secret of its newest registration, or the user's token"
        raise refusal


async def _prefer(request: Request) -> Response:
    """Change the given preferences of the token's user, and keep the others. Null restores a default. Quiet hours are
    refused unless the request or the user has a zone.
    """
    choices = await read_object(request, ("off", "consent", "quiet", "zone", "personalise", "language"), is_own=True)
    return as_json({"applied": await push_of(request).prefer(request.rights.push_user(), **choices)})


async def _preferences(request: Request) -> Response:
    """Get the preferences of the token's user."""
    return as_json((await push_of(request).preferences(request.rights.push_user())).to_json())


async def _report(request: Request) -> Response:
    """Report that a notification was delivered, confirmed or opened. Repeating a report has no effect. Instead of a
    token, a closed app sends the header Authorization: Device SECRET.
    """
    secret = request.device_secret
    body = await read_object(request, ("id", "status", "action"), is_own=True)
    id, status, action = body.get("id", ""), body.get("status", ""), body.get("action")
    if secret is None:
        await push_of(request).report(request.rights.push_user(), id, status, action=action)
        return as_json({})
    advice = "drop this receipt, and use the secret of the next registration"
    user, device = await _admit_device(request, secret, advice=advice)
    await push_of(request).report(user, id, status, device=device.id, action=action)
    return as_json({})


async def _admit_device(request: Request, secret: str, *, advice: str) -> tuple[str, Device]:
    """The user and the device that have ``secret``. Raises `BadToken`, with ``advice``."""
    try:
        user, device = await push_of(request).device_with(secret)
    except Forbidden as error:
        refusal = BadToken("no registered device has this secret")
        refusal.advice = advice
        raise refusal from error
    # These rights allow nothing. They name the account that is charged.
    request.rights = Rights(user=user, messages_s=RECEIPTS_S_MAX)
    return user, device


async def _visit(request: Request) -> Response:
    """Record that the token's user has opened the app, for learning the best hour."""
    await push_of(request).visit(request.rights.push_user())
    return as_json({})


_APPLIED, _RECORDED = {JSON: "Applied"}, {JSON: "Recorded"}
ROUTES = (
    Route(
        "GET",
        "/v1/push/key",
        Rule.PUSH,
        _key,
        (_PROVIDER,),
        gives={JSON: "VapidKey"},
        tag=Tag.NOTIFICATIONS,
        operation_id="getVapidKey",
    ),
    Route(
        "PUT",
        "/v1/push/devices",
        Rule.PUSH_OR_DEVICE,
        _register,
        (TIMEOUT,),
        {JSON: "NewDevice"},
        {JSON: "Registration"},
        tag=Tag.NOTIFICATIONS,
        operation_id="registerDevice",
    ),
    Route(
        "GET",
        "/v1/push/devices",
        Rule.PUSH,
        _devices,
        (MIN_SEQ,),
        gives={JSON: "Devices"},
        tag=Tag.NOTIFICATIONS,
        operation_id="listDevices",
    ),
    Route(
        "DELETE",
        "/v1/push/devices",
        Rule.PUSH_OR_DEVICE,
        _unregister,
        (_DEVICE, TIMEOUT),
        gives=_APPLIED,
        tag=Tag.NOTIFICATIONS,
        operation_id="unregisterDevice",
    ),
    Route(
        "PUT",
        "/v1/push/preferences",
        Rule.PUSH,
        _prefer,
        (TIMEOUT,),
        {JSON: "Choices"},
        _APPLIED,
        tag=Tag.NOTIFICATIONS,
        operation_id="changePreferences",
    ),
    Route(
        "GET",
        "/v1/push/preferences",
        Rule.PUSH,
        _preferences,
        (MIN_SEQ,),
        gives={JSON: "Preferences"},
        tag=Tag.NOTIFICATIONS,
        operation_id="getPreferences",
    ),
    Route(
        "POST",
        "/v1/push/receipts",
        Rule.PUSH_OR_DEVICE,
        _report,
        (TIMEOUT,),
        {JSON: "Report"},
        _RECORDED,
        tag=Tag.NOTIFICATIONS,
        operation_id="reportReceipt",
    ),
    Route(
        "POST",
        "/v1/push/visits",
        Rule.PUSH,
        _visit,
        (TIMEOUT,),
        gives=_RECORDED,
        tag=Tag.NOTIFICATIONS,
        operation_id="recordVisit",
    ),
)
