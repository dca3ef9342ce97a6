"""Paged reads over HTTP: history, long polling, and the latest message of each topic. `sse` serves streams."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from operator import itemgetter

import h11
import trio

from lanyinglog.errors import BadRequest, Busy, CorruptEntry, NoLeader
from lanyinglog.format.positions import LOG_PATTERN, format_positions
from lanyinglog.format.routes import MAIN
from lanyinglog.format.topics import check_filter
from lanyinglog.gateway.http.responses import JSON, Response
from lanyinglog.gateway.reads.cursor import PORTION_BYTES, HttpCursor, ReaderEvent, parse_after, parse_start
from lanyinglog.gateway.reads.freshness import MIN_SEQ
from lanyinglog.gateway.reads.merged_cursor import merged_cursor
from lanyinglog.gateway.reads.message_json import DECODERS, Json, size_of, with_commas
from lanyinglog.gateway.reads.starts import (
    LOG,
    SKIP_EXPIRED,
    Begins,
    check_current,
    check_exists,
    filters_guard,
    find_begins,
    logs_to_read,
    open_cursor,
    parse_from,
    parse_resume,
    readers_of,
)
from lanyinglog.gateway.routing.parameters import FILTER_SCHEMA, Parameter, number
from lanyinglog.gateway.routing.request import Request
from lanyinglog.log.cursor import check_leader
from lanyinglog.log.interfaces import ReadableLog

FILTERS_MAX = 64
COUNT_MAX = 1_000
WAIT_S_MAX = 60
LATEST_MAX = 1_000
"""The maximum number of topics in a ``/v1/latest`` response."""
SEARCH_S_MAX = 10.0
"""After this long, a scan for rare messages returns the position that it has reached."""
POSITIONS = (
    "first, new, a seq, -50 for the last 50 matching messages, an ISO 8601 time with a zone, or a time ago such as -5m."
)
_TIMES = "[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[+-][0-9:]+)|-([0-9.]+(ms|s|m|h|d|w))+|[0-9]{1,19}ns"
START = {"type": "string", "pattern": f"^(first|new|[1-9][0-9]{{0,17}}|-[1-9][0-9]{{0,3}}|{_TIMES})$"}


def from_parameter(default: str) -> Parameter:
    return Parameter("from", f"Start position: {POSITIONS} Default: {default}.", parse_start, START, default=default)


POSITION = {"type": "string", "pattern": "^([0-9]{1,18}|[1-9][0-9]{0,17}@[0-9a-f]{8})$"}
_RESUMED = {"type": "string", "pattern": POSITION["pattern"].removesuffix("$") + "(~[0-9]{1,18})?$"}
_NAMED = {"type": "string", "pattern": f"^{LOG_PATTERN}:[0-9a-z@,:.-]+$"}
_NAMED_RESUMED = {"type": "string", "pattern": f"^{LOG_PATTERN}:[0-9a-z@,:.~-]+$"}
FROM = replace(
    from_parameter("first"),
    text=f"Start position: {POSITIONS} For several logs, also a seq in each: main:17,quotes:4. Default: first.",
    parse=parse_from,
    schema={"anyOf": [START, _NAMED]},
    default=None,
)
FILTER = Parameter(
    "filter",
    "Topic filter, such as orders.eu, orders.* or orders.>. May be repeated. Default: all topics.",
    check_filter,
    FILTER_SCHEMA,
    default=[">"],
    many_max=FILTERS_MAX,
)
AFTER = Parameter(
    "after",
    "Resume from the after value of the previous response. Overrides from.",
    parse_resume,
    {"anyOf": [_RESUMED, _NAMED_RESUMED]},
)
MESSAGES = (
    FILTER,
    FROM,
    AFTER,
    SKIP_EXPIRED,
    LOG,
    MIN_SEQ,
    number("count", "Maximum number of messages to return.", least=1, most=COUNT_MAX, default=100, whole=True),
    number("wait", "How many seconds to wait for a message if there is none yet.", most=WAIT_S_MAX, default=0),
)
LATEST = (FILTER, LOG, MIN_SEQ)


async def messages(request: Request) -> Response | None:
    """Read a page of messages. It may hold fewer than are available; pass its after value to continue."""
    values, reader = request.values, request.context.reader
    request.rights.check_subscribe(values["filter"])
    begins = await find_begins(request, values["after"], "first")
    if list(begins) != [MAIN]:
        return await _page_of_logs(request, begins)
    cursor = await open_cursor(request, reader, begins[MAIN])
    began = trio.current_time()
    events: list[ReaderEvent] = []
    size = 0
    while len(events) < values["count"] and size < PORTION_BYTES:
        try:
            more = await cursor.take(values["count"] - len(events), PORTION_BYTES - size)
        except (Busy, CorruptEntry):
            if not events:
                raise
            break  # the next request gets the error
        events += more
        size += sum(size_of(event.json) for event in more)
        left_s = values["wait"] + began - trio.current_time()
        has_notice = bool(more and more[0].name)
        if left_s <= -SEARCH_S_MAX or has_notice or (events and cursor.at_end):
            break
        if logs_to_read(request) != (MAIN,):
            break  # the next request reads the new log too
        async with request.watch_disconnect(can_resume=left_s > 0):
            await request.context.server.notifier.wait(cursor, left_s)
            if left_s > 0 or not cursor.at_end:
                continue
        break  # timed out, the process stops, or the client closed or half-closed the connection
    return await respond_with(request, _page(events, cursor.position, reader.last_seq))


async def _page_of_logs(request: Request, begins: Begins) -> Response | None:
    count = request.values["count"]
    async with merged_cursor(request, begins, messages_max=count) as cursor:
        async with request.watch_disconnect(can_resume=request.values["wait"] > 0):
            await cursor.wait_for_page(request.values["wait"], SEARCH_S_MAX)
        events = cursor.take_page(count)
        others: dict[str, object] = {"more": not cursor.at_end}
        if cursor.down:
            others["unavailable"] = cursor.down
        page = _page(events, cursor.position, cursor.last_seq, **others)
    return await respond_with(request, page)


async def latest(request: Request) -> Response | None:
    """Get the latest message of each topic. A stream started at the returned after value has everything
    that follows.
    """
    request.rights.check_subscribe(request.values["filter"])
    if request.values[LOG.name]:
        await check_exists(request, request.values[LOG.name])
    with ExitStack() as stack:
        return await _latest_of(request, await readers_of(request, logs_to_read(request), stack))


async def _latest_of(request: Request, readers: Sequence[ReadableLog]) -> Response | None:
    filters = request.values["filter"]
    positions: dict[str, str] = {}
    newest: list[tuple[ReadableLog, str, int]] = []
    for reader in readers:
        if reader.cut_off and reader.name != MAIN:
            raise NoLeader(f"this node has no contact with a leader of the log {reader.name}")
        check_leader(reader)
        check_current(reader)
        positions[reader.name] = HttpCursor(reader, filters, "new", None).position
        seqs = await _newest_seqs(request, reader, filters, LATEST_MAX - len(newest))
        guard = filters_guard(request, reader)
        if guard is not None:  # only messages up to the position are sent
            await guard.confirm(parse_after(positions[reader.name])[0])
        newest += [(reader, topic, seq) for topic, seq in sorted(seqs.items(), key=itemgetter(1))]
    last_seqs = {log: parse_after(position)[0] for log, position in positions.items()}
    if request.method == "HEAD":
        return Response(200, b"", JSON)
    portion: list[Json] = [b'{"messages": [']
    has_begun, comma, size = False, b"", 0
    for reader, topic, seq in newest:
        for event in await HttpCursor(reader, [topic], seq, None).take(1):
            # A message after the position is left out, because the stream has it.
            if not event.name and parse_after(event.position)[0] <= last_seqs[reader.name]:
                portion += (comma, event.json)
                comma, size = b",\n", size + size_of(event.json)
        if size >= PORTION_BYTES:  # send in parts, to bound the memory that a slow reader holds
            if not has_begun:
                has_begun = True
                await request.send(request.streaming_head(JSON))
            await send_json(request, portion)
            portion, size = [], 0
    portion.append(_end(format_positions(positions), last_seqs[readers[0].name]))
    if not has_begun:
        return await respond_with(request, portion)
    await send_json(request, portion)
    await request.send(h11.EndOfMessage())
    return None


async def respond_with(request: Request, texts: Sequence[Json], *, must_send: bool = False) -> Response | None:
    """A response with the body ``texts``. If they include an oversized message, sends it directly and returns None."""
    whole = [text for text in texts if isinstance(text, bytes)]
    if len(whole) == len(texts):
        return Response(200, b"".join(whole), JSON, must_send=must_send)
    await request.send(request.streaming_head(JSON))
    if request.method != "HEAD":
        await send_json(request, texts)
    await request.send(h11.EndOfMessage())
    return None


async def send_json(request: Request, texts: Iterable[Json]) -> None:
    """Sends ``texts`` as part of a started response. After an interruption nothing more can be sent, because it might
    land in the middle of a message.
    """
    ready: list[bytes] = []
    try:
        for text in texts:
            if isinstance(text, bytes):
                ready.append(text)
                continue
            while (part := await trio.to_thread.run_sync(partial(next, text, None), limiter=DECODERS)) is not None:
                await request.send(h11.Data(data=b"".join((*ready, part))))
                ready = []
        await request.send(h11.Data(data=b"".join(ready)))
    except BaseException:
        request.connection.send_failed()
        raise


async def _newest_seqs(request: Request, reader: ReadableLog, filters: Sequence[str], most: int) -> dict[str, int]:
    """The newest seq of each matching topic."""
    seqs, after, more = dict[str, int](), "", True
    while more:
        await trio.lowlevel.checkpoint()
        page = await reader.topics(after, filters)
        seqs |= {row["topic"]: row["last_seq"] for row in page["rows"]}
        if len(seqs) > most:
            raise BadRequest(f"more than {LATEST_MAX} topics match: choose a filter for fewer")
        more = page["more"]
        if page["rows"]:
            after = page["rows"][-1]["topic"]
    return seqs


def _page(events: list[ReaderEvent], position: str, last_seq: int, **others: object) -> list[Json]:
    notices = [text for event in events if event.name for text in (b'"%s": ' % event.name.encode(), event.json, b", ")]
    lines = with_commas(event.json for event in events if not event.name)
    return [b"{", *notices, b'"messages": [', *lines, _end(position, last_seq, **others)]


def _end(position: str, last_seq: int, **others: object) -> bytes:
    return b"], " + json.dumps({"after": position, "last_seq": last_seq, **others}).encode().removeprefix(b"{") + b"\n"
