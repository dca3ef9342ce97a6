"""A user's inbox over HTTP: as a page, as server-sent events, or by long polling for the unread ids.

A stream sends what is unread, then the event ``current``, and then each new notification, and ``removed`` for each that
is no longer unread. It has no position to resume from: a notification is sent again after a reconnect until it is
confirmed, and an inbox has 100 at most.

A long poll compares a hash of all unread ids. The newest id alone would miss an older entry that arrives late.
"""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, closing, suppress
from hashlib import sha256
from typing import TYPE_CHECKING

import h11
import trio

from lanyinglog.errors import Busy, CorruptEntry, NoLeader, Trimmed
from lanyinglog.format.notifications import check_id, compact_json
from lanyinglog.gateway.http.headers import preferred
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.push.local_log import LocalLog, push_of
from lanyinglog.gateway.reads import sse
from lanyinglog.gateway.reads.freshness import MIN_SEQ
from lanyinglog.gateway.reads.read import WAIT_S_MAX
from lanyinglog.gateway.routing.parameters import Parameter, number, switch
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.writes.publish import TIMEOUT

if TYPE_CHECKING:
    from lanyinglog.push.notifications.inbox import InboxEntry

ID_SCHEMA = {"type": "string", "pattern": "^[0-9a-f]{16}$"}
_UNREAD = switch("unread", "true", "With true, a page has only what is unread, as a stream always does.")
_AFTER = Parameter("after", "Leave out this notification and older ones, unless they arrive live.", check_id, ID_SCHEMA)
_THROUGH = Parameter("through", "The newest notification that was shown. Newer ones stay unread.", check_id, ID_SCHEMA)
_TAG = Parameter("tag", "The tag of the previous response.", str, {"type": "string"})
_WAIT = number("wait", "How many seconds to wait while the tag is still the same.", most=WAIT_S_MAX, default=None)


async def _inbox(request: Request) -> Response | None:
    """Read the inbox of the token's user, oldest first. With Accept: text/event-stream, it is a stream of what is
    unread, and then of what arrives and what is removed.
    """
    user, values = request.rights.push_user(), request.values
    if preferred(request.headers.get("accept", ""), (JSON, sse.EVENTS)) == JSON:
        entries = await push_of(request).inbox(user, unread=bool(values[_UNREAD.name]), after=values[_AFTER.name])
        return as_json({"notifications": [entry.to_json() for entry in entries]})
    if request.method == "HEAD":
        return Response(200, b"", sse.EVENTS_IN_UTF8, sse.UNBUFFERED)
    async with aclosing(_portions(request, user)) as portions:
        first = await anext(portions)  # an error still gets its status
        await request.send(request.streaming_head(sse.EVENTS_IN_UTF8, *sse.UNBUFFERED), h11.Data(data=first))
        del first
        async with request.watch_disconnect():
            with suppress(Busy, CorruptEntry, NoLeader, Trimmed):  # the next request reads the inbox anew
                async for portion in portions:
                    await request.send(h11.Data(data=portion))
            await request.send(h11.EndOfMessage())
    return None


async def _portions(request: Request, user: str) -> AsyncGenerator[bytes, None]:
    """Yields the server-sent events of a user's inbox: first what is unread, and then each change. Each portion is read
    only after the previous one is sent.
    """
    from lanyinglog.gateway.push.inbox_watch import InboxWatch  # most nodes never need it

    with closing(InboxWatch(request, user)) as watch:
        entries, after = await push_of(request).inbox(user), request.values[_AFTER.name] or ""
        watch.begin(
            {entry.id: entry.notification.collapse for entry in entries if not entry.read},
            {entry.id for entry in entries},
        )
        keepalives = sse.Keepalives(request)
        current = b"event: current\ndata: {}\n\n" + keepalives.note_sent(has_events=True)
        yield _events(entry for entry in entries if not entry.read and entry.id > after) + current
        del entries
        while True:
            added, removed = await watch.next_changes(keepalives.due_in_s)
            events = _events(added) + b"".join(b'event: removed\ndata: {"id":"%s"}\n\n' % id.encode() for id in removed)
            if events or keepalives.due_in_s <= 0:
                yield (events or b":\n\n") + keepalives.note_sent(has_events=bool(events))


def _events(entries: Iterable[InboxEntry]) -> bytes:
    return b"".join(b"data: %s\n\n" % compact_json(entry.to_json()) for entry in entries)


async def _unread(request: Request) -> Response:
    """Count the unread entries in the inbox of the token's user. That is the badge "unread". With wait or tag, the
    response also has their ids, oldest first, and a tag. It comes as soon as that differs from the given one.
    """
    user = request.rights.push_user()
    if request.values[_WAIT.name]:
        ids = await _poll_unread(request, user)
    else:
        ids = await _read_unread(request, user)
    if request.values[_WAIT.name] is None and request.values[_TAG.name] is None:
        return as_json({"unread": len(ids)})
    return as_json({"unread": len(ids), "ids": ids, "tag": _tag_of(ids)})


async def _read_unread(request: Request, user: str) -> list[str]:
    from lanyinglog.client.push.inbox import unread_ids

    return (await unread_ids(LocalLog(request), [user], time.time(), min_seq=request.context.reader.last_seq))[user]


async def _poll_unread(request: Request, user: str) -> list[str]:
    from lanyinglog.gateway.push.inbox_watch import InboxWatch

    deadline = trio.current_time() + request.values[_WAIT.name]
    with closing(InboxWatch(request, user)) as watch:
        ids = await _read_unread(request, user)
        watch.begin(dict.fromkeys(ids), ids)
        async with request.watch_disconnect():
            with suppress(Trimmed):  # the next request reads the inbox anew
                while _tag_of(ids) == request.values[_TAG.name]:
                    left_s = deadline - trio.current_time()
                    if left_s <= 0:
                        break
                    if any(await watch.next_changes(left_s)):
                        ids = await _read_unread(request, user)
    return ids


def _tag_of(ids: Iterable[str]) -> str:
    return sha256("".join(ids).encode()).hexdigest()[:16]


async def _mark_all_read(request: Request) -> Response:
    """Mark all entries in the inbox of the token's user as read."""
    user, through = request.rights.push_user(), request.values[_THROUGH.name]
    return as_json({"applied": await push_of(request).mark_all_read(user, through=through)})


ROUTES = (
    Route(
        "GET",
        sse.INBOX_PATH,
        Rule.PUSH,
        _inbox,
        (_UNREAD, _AFTER, MIN_SEQ),
        gives={JSON: "Inbox", sse.EVENTS: "Events"},
        tag=Tag.NOTIFICATIONS,
        operation_id="readInbox",
    ),
    Route(
        "GET",
        f"{sse.INBOX_PATH}/unread",
        Rule.PUSH,
        _unread,
        (_TAG, _WAIT, MIN_SEQ),
        gives={JSON: "UnreadCount"},
        tag=Tag.NOTIFICATIONS,
        operation_id="countUnread",
    ),
    Route(
        "POST",
        f"{sse.INBOX_PATH}/read",
        Rule.PUSH,
        _mark_all_read,
        (_THROUGH, TIMEOUT),
        gives={JSON: "Applied"},
        tag=Tag.NOTIFICATIONS,
        operation_id="markAllRead",
    ),
)
