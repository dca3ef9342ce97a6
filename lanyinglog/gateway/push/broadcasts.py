"""The routes of audiences and broadcasts. They are for operators, so they go through the node's own client."""

from __future__ import annotations

import json
import re
from functools import partial
from typing import TYPE_CHECKING

from lanyinglog.client.warning_sink import warn, warnings_so_far
from lanyinglog.errors import BadRequest, Forbidden
from lanyinglog.format.names import NAME_PATTERN
from lanyinglog.format.notifications import FIELDS, check_id
from lanyinglog.format.tables import PAGE_ROWS_MAX
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.push.inbox import ID_SCHEMA
from lanyinglog.gateway.routing.json_body import read_object
from lanyinglog.gateway.routing.parameters import Parameter, number, read_json, read_time
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.writes.publish import IDEMPOTENCY_KEY
from lanyinglog.push.audiences import ALL, check_audience
from lanyinglog.push.reasons import coded

if TYPE_CHECKING:
    from lanyinglog.client.client import Client
    from lanyinglog.push.broadcasts.user_lists import UserList

USERS_BYTES_MAX = 2 << 20
CSV = "text/csv"
AUDIENCE_SCHEMA = {"type": "string", "pattern": f"^{NAME_PATTERN}$"}
OPTIONS = (*(name for name in FIELDS if name not in ("title", "wake_after")), "best_time", "top", "trial", "at")

_AUDIENCE = Parameter("audience", "The audience's name.", check_audience, AUDIENCE_SCHEMA, "path")
_COUNTED = Parameter(
    "audience",
    "The audience's name, or * for all users.",
    lambda name: name if name == ALL else check_audience(name),
    {"type": "string", "pattern": f"^(\\*|{NAME_PATTERN})$"},
    "path",
)
_MOST = number("most", "Stop counting at about this number.", least=1, most=10**9, default=None, whole=True)
_ID = Parameter("id", "The broadcast's id.", check_id, ID_SCHEMA, "path")
_AFTER = Parameter("after", "Continue here: the after value of the previous page.", str, {"type": "string"})
_COUNT = number("count", "Maximum number to return.", least=1, most=PAGE_ROWS_MAX, default=100, whole=True)


async def _operator(request: Request) -> Client:
    """Checks that the caller is an operator, and returns the process's own client. Call it after reading the body, too:
    the right may have ended meanwhile.
    """
    if request.ended is not None:
        raise request.ended
    Rule.OPERATOR.check(request.rights)
    return await request.context.client.get()


async def _campaigner(request: Request, *, or_watch: bool = False) -> Client:
    """Checks that the caller may run campaigns, or with ``or_watch`` watch, and returns the process's own client. Call
    it after reading the body, too.
    """
    if request.ended is not None:
        raise request.ended
    request.rights.check_campaigns(or_watch=or_watch)
    return await request.context.client.get()


async def _read_users(request: Request) -> UserList:
    """The body's users: from ``{"users": ...}``, or from a list as ``audience add --file`` takes it."""
    from lanyinglog.push.broadcasts.user_lists import UserList, parse_user_list  # most nodes never need it

    body = await request.read_body(USERS_BYTES_MAX)
    content_type = request.headers.get("content-type", "").lower()
    if content_type.startswith(CSV):
        charset = re.search(r';\s*charset="?([^\s";]+)', content_type)
        parse = partial(parse_user_list, encoding=charset[1] if charset else None, has_options=False)
        return await request.parsed(body, parse)
    found = await request.parsed(body, read_json)
    if not isinstance(found, dict) or list(found) != ["users"] or not isinstance(found["users"], list | dict):
        example = json.dumps({"users": ["anna", "bob"]})
        raise BadRequest(f"the body must be like {example}, or a list with Content-Type: {CSV}, not {found!r:.99}")
    return UserList(found["users"])  # type: ignore[arg-type]  # the client takes a list too, and checks each user


def _changed(count: int, listed: UserList) -> Response:
    for warning in listed.warnings:
        warn(warning)
    return as_json({"users": count})


async def _audiences(request: Request) -> Response:
    """List the audiences. Up to 10,000 members of each are counted. It needs --watch or --campaigns."""
    client = await _campaigner(request, or_watch=True)
    return as_json({"audiences": [audience._asdict() for audience in await client.audiences.list()]})


async def _audience(request: Request) -> Response:
    """Count the members of an audience, or all users. It needs --campaigns or --admin. Changes need --admin."""
    values, audiences = request.values, (await _campaigner(request)).audiences
    return as_json((await audiences.info(values[_COUNTED.name], most=values[_MOST.name]))._asdict())


async def _members(request: Request) -> Response:
    """Read a page of members, with their scores. Unless its after value is null, pass that to continue."""
    values, audiences = request.values, (await _operator(request)).audiences
    page = await audiences.members(values[_AUDIENCE.name], after=values[_AFTER.name], limit=values[_COUNT.name])
    return as_json(page._asdict())


async def _add(request: Request) -> Response:
    """Add users to an audience, or set their scores. This creates the audience if need be."""
    listed, audiences = await _read_users(request), (await _operator(request)).audiences
    name, replace = request.values[_AUDIENCE.name], request.method == "PUT"
    return _changed(await audiences.add(name, listed.users, replace=replace), listed)


async def _replace(request: Request) -> Response:
    """Make these users the only members of an audience. An empty list is refused: DELETE removes all members."""
    return await _add(request)


async def _remove(request: Request) -> Response:
    """Remove users from an audience. The response says how many of them were members."""
    listed, audiences = await _read_users(request), (await _operator(request)).audiences
    return _changed(await audiences.remove(request.values[_AUDIENCE.name], list(listed.users)), listed)


async def _delete(request: Request) -> Response:
    """Remove an audience with all its members. It takes no body."""
    if (await request.read_body(USERS_BYTES_MAX)).strip() not in (b"", b"{}", b"null"):
        raise BadRequest(f"DELETE removes all members, and takes no body: to remove some, POST {request.path}/remove")
    return as_json({"users": await (await _operator(request)).audiences.delete(request.values[_AUDIENCE.name])})


async def _send(request: Request) -> Response:
    """Notify an audience, or all. Give title, variants, template or silent. It needs --campaigns or --admin."""
    body = await read_object(request, ("audience", "all", "title", "variants", *OPTIONS))
    given = {name: value for name, value in body.items() if value is not None}
    has_text = given.keys() & {"title", "variants", "template", "silent"}
    is_to_all, audience = given.pop("all", False), given.pop("audience", None)
    if is_to_all is not (audience is None):
        raise BadRequest('a broadcast needs an audience, or else "all": true')
    if not has_text or has_text >= {"title", "variants"}:
        raise BadRequest("a broadcast needs an audience, and either a title or variants, or else template or silent")
    if isinstance(given.get("at"), str):
        given["at"] = read_time(given["at"]) or given["at"]  # the client refuses what is no time
    variants = given.pop("variants", [{"title": given.pop("title", None)}])
    broadcasts = (await _campaigner(request)).broadcasts
    send = broadcasts.send_all if is_to_all else partial(broadcasts.send, audience)
    return accepted(await send(variants, once=request.idempotency_key, **given))


def accepted(id: str) -> Response:
    """The response to a broadcast or its test, with the codes of any warnings."""
    warnings = list(map(coded, warnings_so_far()))
    return as_json({"id": id, "coded_warnings": warnings} if warnings else {"id": id})


async def _broadcasts(request: Request) -> Response:
    """List the last broadcasts, newest first. It needs a key with --watch or --campaigns."""
    found = await (await _campaigner(request, or_watch=True)).broadcasts.list(limit=request.values[_COUNT.name])
    return as_json({"broadcasts": [broadcast.to_json() for broadcast in found]})


async def _broadcast(request: Request) -> Response:
    """Get a broadcast's progress, opens and lift. It needs --campaigns or --admin; --watch gets no content."""
    found = await (await _campaigner(request, or_watch=True)).broadcasts.info(request.values[_ID.name])
    try:
        request.rights.check_campaigns()
    except Forbidden:
        return as_json(found.to_json())
    content = [variant.to_json() for variant in found.content]
    return as_json(found.to_json() | {"content": content, "texts": found.texts})


async def _lift(request: Request) -> Response:
    """Get the lift over all broadcasts, summed by user. It needs a key with --watch."""
    return as_json((await (await request.context.client.get()).broadcasts.lift()).to_json())


async def _pause(request: Request) -> Response:
    """Pause a broadcast. Users who are already with the senders still get it."""
    return as_json((await (await _campaigner(request)).broadcasts.pause(request.values[_ID.name])).to_json())


async def _resume(request: Request) -> Response:
    """Continue a paused broadcast."""
    return as_json((await (await _campaigner(request)).broadcasts.resume(request.values[_ID.name])).to_json())


async def _cancel(request: Request) -> Response:
    """Cancel a broadcast, and remove it from all inboxes."""
    return as_json((await (await _campaigner(request)).broadcasts.cancel(request.values[_ID.name])).to_json())


_ONE_AUDIENCE, _ONE_BROADCAST = "/v1/push/audiences/{audience}", "/v1/push/broadcasts/{id}"
_USERS, _CHANGED, _INFO = {JSON: "Users", CSV: "Lines"}, {JSON: "UserCount"}, {JSON: "Broadcast"}
ROUTES = (  # longer paths are first, since a path's last parameter also matches slashes
    Route(
        "GET",
        "/v1/push/audiences",
        Rule.CAMPAIGNS_OR_WATCH,
        _audiences,
        gives={JSON: "Audiences"},
        tag=Tag.BROADCASTS,
        operation_id="listAudiences",
    ),
    Route(
        "GET",
        f"{_ONE_AUDIENCE}/members",
        Rule.OPERATOR,
        _members,
        (_AUDIENCE, _AFTER, _COUNT),
        gives={JSON: "Members"},
        tag=Tag.BROADCASTS,
        operation_id="listAudienceMembers",
    ),
    Route(
        "POST",
        f"{_ONE_AUDIENCE}/remove",
        Rule.OPERATOR,
        _remove,
        (_AUDIENCE,),
        _USERS,
        _CHANGED,
        tag=Tag.BROADCASTS,
        operation_id="removeAudienceMembers",
    ),
    Route(
        "GET",
        _ONE_AUDIENCE,
        Rule.CAMPAIGNS,
        _audience,
        (_COUNTED, _MOST),
        gives={JSON: "Audience"},
        tag=Tag.BROADCASTS,
        operation_id="getAudience",
    ),
    Route(
        "POST",
        _ONE_AUDIENCE,
        Rule.OPERATOR,
        _add,
        (_AUDIENCE,),
        _USERS,
        _CHANGED,
        tag=Tag.BROADCASTS,
        operation_id="addAudienceMembers",
    ),
    Route(
        "PUT",
        _ONE_AUDIENCE,
        Rule.OPERATOR,
        _replace,
        (_AUDIENCE,),
        _USERS,
        _CHANGED,
        tag=Tag.BROADCASTS,
        operation_id="replaceAudienceMembers",
    ),
    Route(
        "DELETE",
        _ONE_AUDIENCE,
        Rule.OPERATOR,
        _delete,
        (_AUDIENCE,),
        gives=_CHANGED,
        tag=Tag.BROADCASTS,
        operation_id="deleteAudience",
    ),
    Route(
        "POST",
        "/v1/push/broadcasts",
        Rule.CAMPAIGNS,
        _send,
        (IDEMPOTENCY_KEY,),
        {JSON: "NewBroadcast"},
        {JSON: "BroadcastId"},
        tag=Tag.BROADCASTS,
        operation_id="sendBroadcast",
    ),
    Route(
        "GET",
        "/v1/push/broadcasts",
        Rule.CAMPAIGNS_OR_WATCH,
        _broadcasts,
        (_COUNT,),
        gives={JSON: "Broadcasts"},
        tag=Tag.BROADCASTS,
        operation_id="listBroadcasts",
    ),
    Route(
        "POST",
        f"{_ONE_BROADCAST}/pause",
        Rule.CAMPAIGNS,
        _pause,
        (_ID,),
        gives=_INFO,
        tag=Tag.BROADCASTS,
        operation_id="pauseBroadcast",
    ),
    Route(
        "POST",
        f"{_ONE_BROADCAST}/resume",
        Rule.CAMPAIGNS,
        _resume,
        (_ID,),
        gives=_INFO,
        tag=Tag.BROADCASTS,
        operation_id="resumeBroadcast",
    ),
    Route(
        "POST",
        f"{_ONE_BROADCAST}/cancel",
        Rule.CAMPAIGNS,
        _cancel,
        (_ID,),
        gives=_INFO,
        tag=Tag.BROADCASTS,
        operation_id="cancelBroadcast",
    ),
    Route(
        "GET",
        _ONE_BROADCAST,
        Rule.CAMPAIGNS_OR_WATCH,
        _broadcast,
        (_ID,),
        gives=_INFO,
        tag=Tag.BROADCASTS,
        operation_id="getBroadcast",
    ),
    Route("GET", "/v1/push/lift", Rule.WATCH, _lift, gives={JSON: "Lift"}, tag=Tag.BROADCASTS, operation_id="getLift"),
)
