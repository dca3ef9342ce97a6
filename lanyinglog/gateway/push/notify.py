"""The routes for an application's servers and its operators: notify, withdraw, set categories, and see the results."""

from __future__ import annotations

import time
from dataclasses import replace

from lanyinglog.errors import BadRequest
from lanyinglog.format.names import NAME_PATTERN
from lanyinglog.format.notifications import (
    NOTIFY_TOPIC,
    USER_BYTES_MAX,
    Notification,
    check_category,
    check_id,
    notification_id,
    user_key,
    withdrawal,
)
from lanyinglog.gateway.dashboard.push_overview import new_push_overview
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.push.inbox import ID_SCHEMA
from lanyinglog.gateway.push.local_log import LocalLog, push_of
from lanyinglog.gateway.reads.freshness import MAIN_MIN_SEQ
from lanyinglog.gateway.routing.json_body import read_object
from lanyinglog.gateway.routing.parameters import Parameter
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.writes.publish import IDEMPOTENCY_KEY, IDENTIFIED_BY, TIMEOUT, store_items
from lanyinglog.session.tables import catch_up

CATEGORY_SCHEMA = {"type": "string", "pattern": f"^{NAME_PATTERN}$"}
USER_SCHEMA = {"type": "string", "minLength": 1, "maxLength": USER_BYTES_MAX}
IMPORT_DEVICES_MAX = 1_000
IMPORT_BYTES_MAX = 1 << 20


def _user(text: str) -> str:
    user_key(text)
    return text


_CATEGORY = Parameter("category", "The category's name.", check_category, CATEGORY_SCHEMA, "path")
_ID = Parameter("id", "The id of the notification or broadcast.", check_id, ID_SCHEMA, "path")
USER = Parameter("user", "With --campaigns or --admin: the user. The default is the token's.", _user, USER_SCHEMA)


async def _notify(request: Request) -> Response:
    """Notify a user. It needs the right to publish to $push.notify."""
    began = time.monotonic()
    request.check_publish([NOTIFY_TOPIC])
    fields = await read_object(request)
    if "user" not in fields:
        raise BadRequest('a notification needs a user, as in {"user": "anna", "title": "On its way"}')
    user = fields.pop("user")
    notification = Notification.from_json(fields, strict=True)
    message = notification.message_for(user)
    if notification.category is not None:
        await push_of(request).check_category(notification.category)
    stored = await store_items(request, [(*message, {})], began)
    return as_json({"id": notification_id(stored["timestamp"]), **stored})


async def _withdraw(request: Request) -> Response:
    """Take a notification back from a user. It leaves the inbox, and wakes no more devices. An id that the user does
    not have is no error, but a broadcast's is. It needs the right to publish to $push.notify.
    """
    from lanyinglog.client.push.withdrawals import check_not_broadcast  # most nodes never need it

    began = time.monotonic()
    request.check_publish([NOTIFY_TOPIC])
    fields = await read_object(request, ("user", "id"))
    if fields.keys() != {"user", "id"}:
        raise BadRequest('a withdrawal is like {"user": "anna", "id": "18f4c1a2b3d4e5f6"}')
    message = withdrawal(fields["user"], fields["id"])
    await check_not_broadcast(LocalLog(request), fields["id"])
    return as_json(await store_items(request, [(*message, {})], began))


async def _why(request: Request) -> Response:
    """Explain what became of a notification, for the token's user."""
    user = request.values[USER.name]
    if user is not None:
        request.rights.check_campaigns()
    recipient = user or request.rights.push_user()
    await catch_up(request.context.reader, request.values[MAIN_MIN_SEQ.name])
    explanation = await push_of(request).why(recipient, request.values[_ID.name])
    if user is None:  # a provider's last error may be about another user's device
        explanation = replace(explanation, waits_for=())
    return as_json(explanation.to_json())


async def _categories(request: Request) -> Response:
    """List the categories and their rules. It needs a key with --push, --watch or --campaigns."""
    return as_json({"categories": [category.to_json() for category in await push_of(request).categories()]})


async def _set_category(request: Request) -> Response:
    """Set the given rules of a category, and keep the others. Null removes a rule, and false ends opt_in or
    ignore_quiet. A new opt_in is refused until the cluster has chosen with the command category strict. It needs a
    key with --admin.
    """
    rules = await read_object(request, ("cap", "quiet", "zone", "opt_in", "vendor", "ignore_quiet"))
    Rule.OPERATOR.check(request.rights)  # the right may have ended while the body was read
    return as_json((await push_of(request).set_category(request.values[_CATEGORY.name], **rules)).to_json())


async def _remove_category(request: Request) -> Response:
    """Remove the rules of a category. One with opt_in is refused. It needs a key with --admin."""
    return as_json({"found": await push_of(request).remove_category(request.values[_CATEGORY.name])})


async def _import_devices(request: Request) -> Response:
    """Import devices from another system, and answer when they can be notified. It needs a key with --admin."""
    body = await read_object(request, ("devices", "overwrite"), bytes_max=IMPORT_BYTES_MAX)
    Rule.OPERATOR.check(request.rights)  # the right may have ended while the body was read
    devices, overwrite = body.get("devices"), body.get("overwrite")
    if not isinstance(devices, list) or len(devices) > IMPORT_DEVICES_MAX:
        raise BadRequest(f"devices must be a list of up to {IMPORT_DEVICES_MAX:,}: send more in several requests")
    if overwrite is None:
        overwrite = False
    counts = await push_of(request).import_devices(devices, overwrite=overwrite)
    return as_json(counts._asdict())


async def _status(request: Request) -> Response:
    """Get the counts, success rate and delay of each provider and webhook, over the last hour."""
    return as_json(await request.context.shared(new_push_overview).newest())


_ONCE = (TIMEOUT, IDEMPOTENCY_KEY, IDENTIFIED_BY)
_ONE = "/v1/push/categories/{category}"
ROUTES = (
    Route(
        "POST",
        "/v1/push/notify",
        Rule.BY_NAME,
        _notify,
        _ONCE,
        {JSON: "Notification"},
        {JSON: "Notified"},
        tag=Tag.NOTIFICATIONS,
        operation_id="notifyUser",  # in Java, every object has a final method `notify`
    ),
    Route(
        "POST",
        "/v1/push/withdraw",
        Rule.BY_NAME,
        _withdraw,
        _ONCE,
        {JSON: "Withdrawal"},
        {JSON: "Stored"},
        tag=Tag.NOTIFICATIONS,
        operation_id="withdrawNotification",
    ),
    Route(
        "GET",
        "/v1/push/why/{id}",
        Rule.BY_NAME,
        _why,
        (_ID, USER, MAIN_MIN_SEQ),
        gives={JSON: "Explanation"},
        tag=Tag.NOTIFICATIONS,
        operation_id="explainNotification",
    ),
    Route(
        "POST",
        "/v1/push/devices/import",
        Rule.OPERATOR,
        _import_devices,
        (TIMEOUT,),
        {JSON: "DeviceList"},
        {JSON: "Imported"},
        tag=Tag.NOTIFICATIONS,
        operation_id="importDevices",
    ),
    Route(
        "GET",
        "/v1/push/status",
        Rule.MONITOR,
        _status,
        gives={JSON: "PushStatus"},
        tag=Tag.NOTIFICATIONS,
        operation_id="getPushStatus",
    ),
    Route(
        "GET",
        "/v1/push/categories",
        Rule.CAMPAIGNS_WATCH_OR_PUSH,
        _categories,
        gives={JSON: "Categories"},
        tag=Tag.NOTIFICATIONS,
        operation_id="listCategories",
    ),
    Route(
        "PUT",
        _ONE,
        Rule.OPERATOR,
        _set_category,
        (_CATEGORY, TIMEOUT),
        {JSON: "CategoryRules"},
        {JSON: "Category"},
        tag=Tag.NOTIFICATIONS,
        operation_id="setCategory",
    ),
    Route(
        "DELETE",
        _ONE,
        Rule.OPERATOR,
        _remove_category,
        (_CATEGORY, TIMEOUT),
        gives={JSON: "Found"},
        tag=Tag.NOTIFICATIONS,
        operation_id="removeCategory",
    ),
)
