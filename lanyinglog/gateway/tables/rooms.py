"""The members of rooms over HTTP. These are reads and batches of the table in `format.rooms`, with the same rights."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any

from lanyinglog.client.conditions import RelayedCondition
from lanyinglog.client.rooms import add_members, member_in
from lanyinglog.errors import BadRequest
from lanyinglog.format import rooms
from lanyinglog.format.conditions import Condition
from lanyinglog.format.notifications import USER_BYTES_MAX
from lanyinglog.format.results import Stored
from lanyinglog.format.rooms import MEMBERSHIPS_AT_ONCE_MAX, ROOM_BYTES_MAX, ROOMS_TABLE
from lanyinglog.format.tables import PAGE_ROWS_MAX, Change
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.reads.freshness import MAIN_MIN_SEQ
from lanyinglog.gateway.reads.starts import newest_seq
from lanyinglog.gateway.routing.json_body import read_object
from lanyinglog.gateway.routing.json_schema import COUNT, TEXT, array_of, body_of, object_of, or_null
from lanyinglog.gateway.routing.parameters import Parameter, number
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.storing.write import Once, Pooled, Write
from lanyinglog.gateway.writes.batch_json import JSON_BYTES_MAX
from lanyinglog.gateway.writes.publish import IDEMPOTENCY_KEY, TIMEOUT, store_items, writing
from lanyinglog.gateway.writes.trace_context import context_of, traced
from lanyinglog.session.tables import read
from lanyinglog.wire.tables import RowsScan

_ROOM_SCHEMA = {"type": "string", "minLength": 1, "maxLength": ROOM_BYTES_MAX}
_USER_SCHEMA = {"type": "string", "minLength": 1, "maxLength": USER_BYTES_MAX}
_ROLE_SCHEMA = {"type": "string", "pattern": "^[A-Za-z0-9_-]{0,32}$"}
_USERS = {"users": array_of(_USER_SCHEMA) | {"minItems": 1, "maxItems": MEMBERSHIPS_AT_ONCE_MAX}}
_MEMBERSHIP = {"room": _ROOM_SCHEMA, "user": _USER_SCHEMA}
SCHEMAS: Mapping[str, Any] = {
    "RoomAddition": body_of(_USERS, role=_ROLE_SCHEMA),
    "RoomRemoval": body_of(_USERS),
    "MembershipChange": body_of(_MEMBERSHIP, role=_ROLE_SCHEMA, remove={"type": "boolean"}),
    "Memberships": object_of(
        {"rows": array_of(object_of({"room": TEXT, "user": TEXT, "role": TEXT})), "after": or_null(TEXT), "seq": COUNT}
    ),
}

_ROOM = Parameter("room", "The room's name, not escaped as in a topic.", rooms.check_room, _ROOM_SCHEMA, "path")
_USER = Parameter("user", "The user's name. The default is that of the token.", rooms.check_user, _USER_SCHEMA)
_PAGE = (
    Parameter("after", "Continue here: the after value of the previous page.", str, TEXT),
    number("count", "Maximum number to return.", least=1, most=PAGE_ROWS_MAX, default=PAGE_ROWS_MAX, whole=True),
    MAIN_MIN_SEQ,
)


async def _add(request: Request) -> Response:
    """Add up to 1,000 users to a room, atomically. Without a role, members keep theirs. The empty role is that of a
    plain member.
    """
    body = await read_object(request, ("users", "role"), bytes_max=JSON_BYTES_MAX)
    began, room, users, role = time.monotonic(), request.values[_ROOM.name], _users_in(body), body.get("role")
    if role is None:
        return as_json(await _add_keeping_roles(request, room, users, began))
    additions = [change for user in users for change in rooms.addition(room, user, role)]
    return as_json(await store_items(request, additions, began))


async def _add_keeping_roles(request: Request, room: str, users: list[str], began: float) -> dict[str, Any]:
    """Adds those of ``users`` who are no members, and returns the fields of the response."""
    table, timeout = (await request.context.client.get()).table(ROOMS_TABLE), request.values[TIMEOUT.name]
    # The rows that are written depend on who is a member, so the request itself must identify a retry.
    asked = [change for user in users for change in rooms.addition(room, user)]
    producer: Pooled | Once = Pooled()
    if request.idempotency_key is not None:
        producer = Once(request.idempotency_key, identity=asked)

    async def store(changes: Sequence[Change], conditions: Sequence[Condition]) -> Stored:
        if not changes:  # the response has a seq, and the log must learn the idempotency key
            key = rooms.membership_keys(room, users[0])[1]
            row = await table.get(key, linearizable=False, timeout=timeout)
            changes = rooms.addition(room, users[0], rooms.role_in(row.value) if row else "")
            conditions = [Condition.row(ROOMS_TABLE, key, row.seq if row else 0)]
        items = traced(changes, context_of(request.headers))
        relayed = [RelayedCondition(*condition) for condition in conditions]
        write = Write(items, timeout, relayed, owner=request.owner, producer=producer)
        return await request.context.batches.store(write)

    with writing(request, asked, ()):
        stored = await add_members(table, [(room, user, None) for user in users], store, timeout)
    count = stored.count or len(asked)  # the log may have forgotten the size of a repeated batch
    seqs = {"acknowledged": count, "first_seq": stored.first_seq, "last_seq": stored.first_seq + count - 1}
    seconds = round(time.monotonic() - began, 6)
    return seqs | {"timestamp": stored.timestamp, "duplicate": stored.duplicate, "seconds": seconds}


async def _remove(request: Request) -> Response:
    """Remove up to 1,000 users from a room, atomically."""
    body = await read_object(request, ("users",), bytes_max=JSON_BYTES_MAX)
    began, room = time.monotonic(), request.values[_ROOM.name]
    removals = [change for user in _users_in(body) for change in rooms.removal(room, user)]
    return as_json(await store_items(request, removals, began))


async def _leave(request: Request) -> Response:
    """Remove the token's user from a room. A member needs no right for that. One who has left already gets 403."""
    changes = rooms.removal(request.values[_ROOM.name], _user_of(request))
    return as_json(await store_items(request, changes, time.monotonic()))


def _users_in(body: Mapping[str, Any]) -> list[str]:
    users = body.get("users")
    if not isinstance(users, list) or not 1 <= len(users) <= MEMBERSHIPS_AT_ONCE_MAX:
        raise BadRequest(f"users must be an array of 1 to {MEMBERSHIPS_AT_ONCE_MAX} names, not {users!r:.99}")
    return users


async def _members(request: Request) -> Response:
    """List the members of a room, with their roles. Unless the after value is null, pass that to continue."""
    return await _page(request, rooms.room_prefix(request.values[_ROOM.name]))


async def _rooms_of_user(request: Request) -> Response:
    """List the rooms of a user, with the roles. Unless the after value is null, pass that to continue."""
    return await _page(request, rooms.user_prefix(_user_of(request)))


def _user_of(request: Request) -> str:
    user = request.values[_USER.name] or request.rights.user
    if not user:
        raise BadRequest("this request has no token, so it must name a user: add ?user=NAME")
    return str(user)


async def _page(request: Request, prefix: str) -> Response:
    request.rights.readable_keys(ROOMS_TABLE, prefix.encode())  # so that only readers cost the leader
    after, count = request.values["after"], request.values["count"]
    min_seq = max(request.values[MAIN_MIN_SEQ.name], await newest_seq(request))
    asked = RowsScan(ROOMS_TABLE, prefix, after and prefix + after, count, min_seq)
    page = await read(asked, request.context.reader, request.rights)
    rows = [
        {"room": member.room, "user": member.user, "role": member.role}
        for member in filter(None, map(member_in, page.rows))
    ]
    return as_json({"rows": rows, "after": page.after and page.after.removeprefix(prefix), "seq": page.seq})


_CHANGE = (_ROOM, TIMEOUT, IDEMPOTENCY_KEY)
ROUTES = (
    Route(
        "POST",
        "/v1/rooms/{room}/members",
        Rule.WRITER,
        _add,
        _CHANGE,
        {JSON: "RoomAddition"},
        {JSON: "Stored"},
        tag=Tag.ROOMS,
        operation_id="addRoomMembers",
    ),
    Route(
        "POST",
        "/v1/rooms/{room}/remove",
        Rule.WRITER,
        _remove,
        _CHANGE,
        {JSON: "RoomRemoval"},
        {JSON: "Stored"},
        tag=Tag.ROOMS,
        operation_id="removeRoomMembers",
    ),
    Route(
        "POST",
        "/v1/rooms/{room}/leave",
        Rule.BY_NAME,
        _leave,
        (_ROOM, _USER, TIMEOUT),
        gives={JSON: "Stored"},
        tag=Tag.ROOMS,
        operation_id="leaveRoom",
    ),
    Route(
        "GET",
        "/v1/rooms/{room}/members",
        Rule.BY_NAME,
        _members,
        (_ROOM, *_PAGE),
        gives={JSON: "Memberships"},
        tag=Tag.ROOMS,
        operation_id="listRoomMembers",
    ),
    Route(
        "GET",
        "/v1/rooms",
        Rule.BY_NAME,
        _rooms_of_user,
        (_USER, *_PAGE),
        gives={JSON: "Memberships"},
        tag=Tag.ROOMS,
        operation_id="listRooms",
    ),
)
