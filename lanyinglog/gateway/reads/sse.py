"""Message streams as server-sent events or NDJSON: history first, then live messages.

An event's id is the message's position. A browser sends the last one back when it reconnects, and the stream resumes
after it. While idle, an event without data advances the position; the browser does not dispatch it.

`EventSource` stops reconnecting after any status but 200, so it gets an error status only if the page has to change
something. Otherwise it gets a retry delay, or an event that says that its token has expired.

Each chunk is read only after the previous one is sent, so a slow reader causes backpressure and no buffering. A stream
ends when this node can't continue. A stream with ``until`` is aborted in that case, so that the client can't mistake a
part for the whole.

A stream of ``main`` alone needs no task but its request's. It continues as a `merged_cursor` if a new log gets some of
its topics.
"""

from __future__ import annotations

import json
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from http import HTTPStatus

import h11
import trio

from lanyinglog.access.rejections import Expired, Revoked
from lanyinglog.errors import BadRequest, Busy, CorruptEntry, Forbidden, LanyingError, NoLeader, UnknownLog
from lanyinglog.format.routes import MAIN
from lanyinglog.gateway.http.headers import preferred, weights
from lanyinglog.gateway.http.responses import LINES, Refused, Response, status_of
from lanyinglog.gateway.reads.cursor import HttpCursor, ReaderEvent, ReadPosition
from lanyinglog.gateway.reads.freshness import MIN_SEQ
from lanyinglog.gateway.reads.merged_cursor import MergedCursor, merged_cursor
from lanyinglog.gateway.reads.message_json import Json
from lanyinglog.gateway.reads.read import AFTER, FILTER, FROM, send_json
from lanyinglog.gateway.reads.starts import (
    LOG,
    SKIP_EXPIRED,
    find_begins,
    from_first_message,
    logs_to_read,
    newest_seq,
    open_cursor,
    parse_resume,
)
from lanyinglog.gateway.routing.parameters import Parameter, switch
from lanyinglog.gateway.routing.request import TOKEN, Request
from lanyinglog.gateway.routing.route import IN_HEADER

PATH = "/v1/stream"
WATCH_PATH = "/v1/watch/"
PRESENT_PATH = "/v1/present"
INBOX_PATH = "/v1/push/inbox"
EVENTS = "text/event-stream"
SILENCE_S = 25.0
"""After this long without a message the position is sent, so that proxies don't time the connection out."""
QUICK_SILENCE_S, ACTIVE_S = 1.0, 10.0
"""The same for a client that prefers quick keepalives, and how long that lasts after an event."""
FINAL_EVENT_S_MAX = 1.0
RETRY_MS = 2_000
"""The browser's reconnection delay."""
LATER_MS = 10_000
"""The delay if the node is full, or if the page must get a new token first."""
GIVES = {EVENTS: "Events", LINES[0]: "Lines"}
"""Its content types, each with the name of its schema in `openapi`."""
ENDED = (Expired, Revoked)
"""Errors after which a page must get a new token."""
EVENTS_IN_UTF8 = f"{EVENTS}; charset=utf-8"
"""Without the charset, Python's requests reads every text/* type as Latin-1."""
UNBUFFERED = (("cache-control", "no-store, no-transform"), ("x-accel-buffering", "no"))
"""Headers that stop proxies from buffering events. The second is for nginx."""


LAST_EVENT_ID = Parameter(
    "Last-Event-ID", "Resume after the event with this id. Overrides from.", parse_resume, AFTER.schema, "header"
)
_UNTIL = switch("until", "last", "With last, the stream ends at the currently newest message.")
KEEPALIVES = switch(
    "keepalives", "events", "With events, the event keepalive says in how many seconds the next one is due."
)
STREAM = (
    FILTER,
    replace(FROM, text=FROM.text.replace("Default: first", "Default: new, or first with until")),
    replace(AFTER, text="Like Last-Event-ID, for clients that can't set headers."),
    _UNTIL,
    SKIP_EXPIRED,
    LOG,
    MIN_SEQ,
    KEEPALIVES,
    TOKEN,
    LAST_EVENT_ID,
)


class Keepalives:
    """Decides when a stream must send a keepalive. The first time is at once.

    With ``Prefer: quick-keepalives``, a client can tell a frozen node within seconds while its stream is active, and an
    idle phone's radio still rests. A comment announces each change of the interval. A script may put that preference
    into ``Accept``, which needs no permission by CORS. `EventSource` sees no comments, so it asks for `KEEPALIVES`.
    """

    def __init__(self, request: Request) -> None:
        is_preferred = any("quick-keepalives" in request.headers.get(name, "") for name in ("prefer", "accept"))
        self._as_events = bool(request.values.get(KEEPALIVES.name))
        self._is_wanted = (is_preferred or self._as_events) and _wants(request) == EVENTS
        self._silence_s = SILENCE_S
        self._sent_at, self._active_at = -math.inf, trio.current_time()

    @property
    def due_in_s(self) -> float:
        return self._sent_at + self._silence_s - trio.current_time()

    def note_sent(self, *, has_events: bool) -> bytes:
        """Records that the stream sends something now, and returns the announcement of the next interval to append to
        it, which is usually empty.
        """
        self._sent_at, before_s = trio.current_time(), self._silence_s
        if has_events:
            self._active_at = self._sent_at
        is_quick = self._is_wanted and self._sent_at - self._active_at < ACTIVE_S
        self._silence_s = QUICK_SILENCE_S if is_quick else SILENCE_S
        if self._is_wanted and self._as_events:
            return b"event: keepalive\ndata: %d\n\n" % self._silence_s
        if self._silence_s == before_s:
            return b""
        return b": keepalive %d\n\n" % self._silence_s


async def stream(request: Request) -> Response | None:
    """Stream messages as server-sent events or NDJSON. Stored messages from the start position come first, then live
    ones.
    """
    values, in_lines = request.values, _wants(request) != EVENTS
    check_url_token(request)
    request.rights.check_subscribe(values["filter"])
    kind = LINES[0] if in_lines else EVENTS_IN_UTF8
    if request.method == "HEAD":
        return Response(200, b"", kind, UNBUFFERED)
    if values[_UNTIL.name] and request.connection.their_http_version == b"1.0":
        why = "HTTP/1.0 clients can't detect a truncated response"
        raise BadRequest(f"{why}: use HTTP/1.1 (in nginx: proxy_http_version 1.1)")
    to_last = bool(values[_UNTIL.name])
    default_start = "first" if to_last else "new"
    begins = await find_begins(request, values[LAST_EVENT_ID.name] or values[AFTER.name], default_start)
    retry_line = b"" if in_lines else b"retry: %d\n" % RETRY_MS
    head = [request.streaming_head(kind, *UNBUFFERED), h11.Data(data=retry_line)]
    if list(begins) == [MAIN]:
        until = None
        if to_last:
            until = await newest_seq(request)
        cursor = await open_cursor(request, request.context.reader, begins[MAIN], until)
        await request.send(*head)
        if await _send_events(request, cursor, partial(cursor.wait, request.context.server.notifier)):
            return None
        head = []
        begins = {log: from_first_message(log) for log in logs_to_read(request)}
        if MAIN in begins:
            begins[MAIN] = ReadPosition.parse(cursor.position)
    async with merged_cursor(request, begins, to_last=to_last) as merged:
        if head:
            await merged.start()
            await request.send(*head)
        await _send_events(request, merged, merged.wait)
    return None


async def _send_events(
    request: Request, cursor: HttpCursor | MergedCursor, wait: Callable[[float], Awaitable[None]]
) -> bool:
    """Sends the events of ``cursor`` until the stream ends. Returns False if it has to continue in a log that
    ``cursor`` can't read.
    """
    to_last = bool(request.values[_UNTIL.name])
    is_outgrown = False

    def has_new_logs() -> bool:
        nonlocal is_outgrown
        is_outgrown = isinstance(cursor, HttpCursor) and not to_last and logs_to_read(request) != (MAIN,)
        return is_outgrown

    in_lines = _wants(request) != EVENTS
    portions = _portions(cursor, wait, has_new_logs, Keepalives(request), to_last=to_last, in_lines=in_lines)
    presence = request.context.server.registry.live_presence
    async with request.watch_disconnect(can_resume=not to_last), aclosing(portions):
        filters = () if to_last else request.values["filter"]
        with presence.reading(request.rights, filters):
            async for portion in portions:
                await send_json(request, portion)
        if is_outgrown:
            return False
        await request.send(h11.EndOfMessage())
    return True


def _wants(request: Request) -> str:
    if request.path == PATH:
        return preferred(request.headers.get("accept", ""), (EVENTS, *LINES))
    return EVENTS


def _is_stream(request: Request) -> bool:
    return request.path in (PATH, PRESENT_PATH) or request.path.startswith(WATCH_PATH)


def check_url_token(request: Request) -> None:
    """Raises `Refused` if the URL has a token, and the caller may do more than read."""
    rights = request.rights
    may_change = rights.groups or rights.push or rights.campaigns or rights.admin
    may_write = (rights.may_write and not rights.everywhere) or may_change
    if request.values[TOKEN.name] is not None and may_write:
        why = "URLs end up in logs, so a token in a URL must be read-only"
        raise Refused(HTTPStatus.FORBIDDEN, f"{why}, and this one may do more: {IN_HEADER}")


async def _portions(
    cursor: HttpCursor | MergedCursor,
    wait: Callable[[float], Awaitable[None]],
    must_stop: Callable[[], bool],
    keepalives: Keepalives,
    *,
    to_last: bool,
    in_lines: bool,
) -> AsyncGenerator[list[Json], None]:
    if in_lines:  # they have no position to begin with
        keepalives.note_sent(has_events=False)
    encode = _line if in_lines else _event
    try:
        while True:
            events = await cursor.take()
            if events or keepalives.due_in_s <= 0:
                idle = b"\n" if in_lines else b"id: %s\n\n" % cursor.position.encode()
                texts = [text for event in events for text in encode(event)] or [idle]
                yield [*texts, keepalives.note_sent(has_events=bool(events))]
            if cursor.is_done or must_stop():
                return
            await wait(keepalives.due_in_s)
    except (Busy, CorruptEntry, NoLeader):  # another node has the rest, or this one soon
        if to_last:
            raise
    except UnknownLog as error:
        if to_last:
            raise
        # Its id still names the log, so a browser that reconnects gets an error status, and stops.
        row = {"message": error.message, "after": error.hint}
        yield list(encode(ReaderEvent("removed", cursor.position, json.dumps(row).encode())))


def _event(event: ReaderEvent) -> tuple[Json, ...]:
    name = f"event: {event.name}\n" if event.name else ""
    return f"{name}id: {event.position}\ndata: ".encode(), event.json, b"\n\n"


def _line(event: ReaderEvent) -> tuple[Json, ...]:
    if event.name:
        return (b'{"%s": ' % event.name.encode(), event.json, b"}\n")
    return (event.json, b"\n")


def event_source_response(error: LanyingError, request: Request) -> Response | None:
    """The 200 response that `EventSource` gets instead of ``error``.

    None for other clients, and for errors that the page has to fix. Also None with ``until``, because a program would
    take the empty stream for the complete result.
    """
    names_events = EVENTS in weights(request.headers.get("accept", "")) and _wants(request) == EVENTS
    is_browser = names_events and f"&{_UNTIL.name}=" not in f"&{request.query}"
    if not _is_stream(request) or not is_browser:
        return None
    status, has_expired = status_of(error), isinstance(error, ENDED)
    if not has_expired and status < HTTPStatus.INTERNAL_SERVER_ERROR and status != HTTPStatus.TOO_MANY_REQUESTS:
        return None
    position = request.headers.get("last-event-id")
    retry_ms = LATER_MS if has_expired or isinstance(error, Busy) else RETRY_MS
    text = f"retry: {retry_ms}\n"
    if position:
        text += f"id: {position}\n"  # some browsers would forget the position otherwise
    if has_expired:
        why = _final_event(error)
    else:
        why = f": {' '.join(error.message.split())}\n\n".encode()
    return Response(200, text.encode() + why, EVENTS_IN_UTF8, UNBUFFERED)


async def end_stream(request: Request, reason: LanyingError) -> None:
    """Ends a started stream whose user has lost the rights to it."""
    if not (_is_stream(request) or request.path == INBOX_PATH) or request.connection.our_state is not h11.SEND_BODY:
        return
    in_lines = _wants(request) != EVENTS
    if isinstance(reason, (*ENDED, Forbidden)):
        text = _final_event(reason, in_lines=in_lines)
    else:
        text = b""
    end = [] if request.values.get(_UNTIL.name) else [h11.EndOfMessage()]
    with trio.move_on_after(FINAL_EVENT_S_MAX):
        await request.send(h11.Data(data=text), *end)


def _final_event(error: LanyingError, *, in_lines: bool = False) -> bytes:
    name = b"forbidden" if isinstance(error, Forbidden) else b"expired"
    body = json.dumps({"message": error.message}).encode()
    if in_lines:
        return b'{"%s": %s}\n' % (name, body)
    return b"event: %s\ndata: %s\n\n" % (name, body)
