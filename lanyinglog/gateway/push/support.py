"""The routes for those who run campaigns and support: look up any user, try a notification, list the providers.

A key with ``--admin`` may use them too.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from lanyinglog.access.rights import Rights
from lanyinglog.client.client import TIMEOUT_S
from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import Notification, notification_id
from lanyinglog.gateway.dashboard.dashboard import all_findings
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.push.broadcasts import accepted
from lanyinglog.gateway.push.local_log import LocalLog, push_of
from lanyinglog.gateway.push.notify import USER
from lanyinglog.gateway.reads.freshness import MIN_SEQ
from lanyinglog.gateway.routing.json_body import read_object
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.storing.write import Once, Write
from lanyinglog.gateway.writes.publish import IDEMPOTENCY_KEY
from lanyinglog.push.reasons import coded

if TYPE_CHECKING:
    from lanyinglog.push.notifications.explanations import Explanation
    from lanyinglog.push.notifications.inbox import InboxEntry

_USER = replace(USER, text="The user. Required.")
_CHECKS_OF_PUSH = ("pusher", "provider", "drill")
_WITHOUT_CONTENT = ("id", "created", "category", "read", "broadcast")


async def _user(request: Request) -> Response:
    """Get any user's devices, without their tokens, preferences, inbox, and what it lacks. It needs --campaigns, and
    the content of a personal notification needs --admin.
    """
    user = request.values[_USER.name]
    if user is None:
        raise BadRequest("name the user with ?user=NAME")
    push = push_of(request)
    preferences = await push.preferences(user)
    explanations = await _explain_recent(request, user, preferences.zone)
    entries = await push.inbox(user)  # last, or one that arrives in between would seem to be missing
    in_inbox = {entry.id for entry in entries}
    return as_json(
        {
            "devices": [device.to_json() for device in await push.devices(user)],
            "preferences": preferences.to_json(),
            "notifications": [_seen_by(request.rights, entry) for entry in entries],
            "not_in_inbox": [explanation.to_json() for explanation in explanations if explanation.id not in in_inbox],
        }
    )


def _seen_by(rights: Rights, entry: InboxEntry) -> dict[str, Any]:
    """What staff with ``rights`` may see of ``entry``. A personal notification may have a login code in any field."""
    fields = entry.to_json()
    if rights.admin or rights.everywhere or entry.audience is not None:
        return fields
    return {name: value for name, value in fields.items() if name in _WITHOUT_CONTENT}


async def _explain_recent(request: Request, user: str, zone: str | None) -> list[Explanation]:
    """Explains each of the latest notifications of ``user``, oldest first. A user who got nothing has no id to ask
    about.
    """
    from lanyinglog.client.push.broadcasts import steps_after_release
    from lanyinglog.client.push.steps import read_steps  # most nodes never need it
    from lanyinglog.push.notifications.explanations import Explanation

    explanations = []
    for id, stored in (await read_steps(LocalLog(request), user)).items():
        steps, broadcast = await steps_after_release(LocalLog(request), id, stored)
        explanations.append(Explanation.of(user, id, zone, steps, in_inbox=False, broadcast=broadcast))
    return explanations


async def _test(request: Request) -> Response:
    """Try the notification of a broadcast on one user, whose devices are woken at once. It needs --campaigns."""
    from lanyinglog.client.push.templates import check_renderable  # most nodes never need it

    fields = await read_object(request)
    user = fields.pop("user", None)
    notification = Notification.from_json(fields, strict=True)
    if notification.wake_after is None and not notification.silent:
        notification = replace(notification, wake_after=0)  # a broadcast does not wait for an open app either
    batch = [notification.message_for(user)]
    await check_renderable(LocalLog(request), [notification])
    await push_of(request).check_category(notification.category)
    request.rights.check_campaigns()  # the right may have ended while the body was read
    name = request.idempotency_key
    if name is None:
        timestamp = (await LocalLog(request).publish_batch(batch))[0].timestamp
    else:
        request.spend(1, notification.size)
        stored = await request.context.batches.store(Write(batch, TIMEOUT_S, producer=Once(name)))
        timestamp = stored.timestamp
    return accepted(notification_id(timestamp))


async def _providers(request: Request) -> Response:
    """Get the kind of each provider that a pusher has, by its name. It needs --campaigns."""
    return as_json({"providers": await push_of(request).providers()})


async def _findings(request: Request) -> Response:
    """Get the failed health checks of pushers and providers. It needs a key with --watch or --campaigns."""
    failed = [
        finding for finding in await all_findings(request) if not finding["ok"] and finding["check"] in _CHECKS_OF_PUSH
    ]
    return as_json({"findings": [{**finding, "coded": coded(str(finding["found"]))} for finding in failed]})


ROUTES = (
    Route(
        "GET",
        "/v1/push/findings",
        Rule.CAMPAIGNS_OR_WATCH,
        _findings,
        gives={JSON: "Findings"},
        tag=Tag.NOTIFICATIONS,
        operation_id="listPushFindings",
    ),
    Route(
        "GET",
        "/v1/push/providers",
        Rule.CAMPAIGNS,
        _providers,
        gives={JSON: "Providers"},
        tag=Tag.NOTIFICATIONS,
        operation_id="listProviders",
    ),
    Route(
        "GET",
        "/v1/push/user",
        Rule.CAMPAIGNS,
        _user,
        (_USER, MIN_SEQ),
        gives={JSON: "UserRecord"},
        tag=Tag.NOTIFICATIONS,
        operation_id="lookUpUser",
    ),
    Route(
        "POST",
        "/v1/push/test",
        Rule.CAMPAIGNS,
        _test,
        (IDEMPOTENCY_KEY,),
        {JSON: "Notification"},
        {JSON: "NotificationId"},
        tag=Tag.NOTIFICATIONS,
        operation_id="testNotification",
    ),
)
