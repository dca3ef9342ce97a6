"""Paged reads over HTTP: history, long polling, and the latest message of each topic. `sse` serves streams."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import partial
from operator import itemgetter

import h11
import trio

from lanyinglog.errors import BadRequest, Busy, CorruptEntry, NoLeader, Unavailable
from lanyinglog.format.topics import check_filter
from lanyinglog.gateway.cursor import PORTION_BYTES, HttpCursor, ReaderEvent, parse_after, parse_start
from lanyinglog.gateway.message_json import DECODERS, Json, size_of, with_commas
from lanyinglog.gateway.parameters import FILTER_SCHEMA, Parameter, number
from lanyinglog.gateway.request import Request
from lanyinglog.gateway.responses import JSON, Response
from lanyinglog.log.cursor import check_leader
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.wire.replies import NewestReply
from lanyinglog.wire.requests import Newest, Start

FILTERS_MAX = 64
COUNT_MAX = 1_000
WAIT_S_MAX = 60
LATEST_MAX = 1_000
"""The maximum number of topics in a ``/v1/latest`` response."""
LEADER_S = 10.0
"""How long to look for the leader, the only node that is certain which message is the newest."""
SEARCH_S_MAX = 10.0
"""After this long, a scan for rare messages returns the position that it has reached."""
POSITIONS = (
    "first, new, a seq, -50 for the last 50 matching messages, an ISO 8601 date or time (UTC unless it has a zone), or"
    " a time ago such as -5m."
)
_TIMES = "[0-9]{4}-[0-9]{2}-[0-9]{2}(T[0-9:.]+(Z|[+-][0-9:]+)?)?|-([0-9.]+(ms|s|m|h|d|w))+|[0-9]{1,19}ns"
START = {"type": "string", "pattern": f"^(first|new|[1-9][0-9]{{0,17}}|-[1-9][0-9]{{0,3}}|{_TIMES})$"}


def from_parameter(default: str) -> Parameter:
    return Parameter("from", f"Start position: {POSITIONS} Default: {default}.", parse_start, START, default=default)


def check_current(reader: ReadableLog) -> None:
    """Raises `Busy` if this node is catching up, and so would take an old message for the newest."""
    why = reader.status().replica.catch_up
    if why is not None:
        raise Busy(f"this node has to catch up before it knows what is new: {why}")


async def newest_seq(request: Request) -> int:
    """The seq of the log's newest message, according to the leader."""
    client = await request.context.client.get()
    try:
        return (await client.ask_leader(Newest(), NewestReply, timeout=LEADER_S)).last_seq
    except Unavailable as error:
        raise NoLeader(f"only the leader knows which message is the last: {error.message}") from error


async def resolve_start(request: Request, otherwise: str = "first") -> str | int:
    """Resolves the request's ``from`` to ``first``, ``new`` or a seq. ``otherwise`` is the default."""
    start: str | int | Start = request.values["from"] or otherwise
    if start == "first" or (isinstance(start, int) and start > 0):
        return start
    check_current(request.context.reader)
    if isinstance(start, str):
        return start
    reader = request.context.reader
    if isinstance(start, Start):
        return max(await reader.seq_at_time(start.value), reader.first_seq)
    return await reader.seq_of_last(request.values["filter"] or [">"], -start) or reader.first_seq


POSITION = {"type": "string", "pattern": "^([0-9]{1,18}|[1-9][0-9]{0,17}@[0-9a-f]{8})$"}
FILTER = Parameter(
    "filter",
    "Topic filter, such as orders.eu, orders.* or orders.>. May be repeated. Default: all topics.",
    check_filter,
    FILTER_SCHEMA,
    default=[">"],
    many_max=FILTERS_MAX,
)
AFTER = Parameter(
    "after", "Resume from the after value of the previous response. Overrides from.", parse_after, POSITION
)
MESSAGES = (
    FILTER,
    from_parameter("first"),
    AFTER,
    number("count", "Maximum number of messages to return.", least=1, most=COUNT_MAX, default=100, whole=True),
    number("wait", "How many seconds to wait for a message if there is none yet.", most=WAIT_S_MAX, default=0),
)
LATEST = (FILTER,)


async def messages(request: Request) -> Response | None:
    """Read a page of messages. It may hold fewer than are available; pass its after value to continue."""
    values, reader = request.values, request.context.reader
    request.rights.check_subscribe(values["filter"])
    cursor = HttpCursor(reader, values["filter"], await resolve_start(request), values["after"])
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
        size += sum(size_of(one.json) for one in more)
        left_s = values["wait"] + began - trio.current_time()
        if left_s <= -SEARCH_S_MAX or (events and (events[-1].name or cursor.at_end)):
            break
        async with request.watch_disconnect():
            await request.context.server.notifier.wait(cursor, left_s)
            if left_s > 0 or not cursor.at_end:
                continue
        break  # timed out, or the client closed or half-closed the connection
    return await respond_with(request, _page(events, cursor.position, reader.last_seq))


async def latest(request: Request) -> Response | None:
    """Get the latest message of each topic. A stream started at the returned after value has everything
    that follows.
    """
    filters, reader = request.values["filter"], request.context.reader
    request.rights.check_subscribe(filters)
    check_leader(reader)
    check_current(reader)
    position, last_seq = HttpCursor(reader, filters, "new", None).position, reader.last_seq
    seqs = await _newest_seqs(request, filters)
    if request.method == "HEAD":
        return Response(200, b"", JSON)
    portion: list[Json] = [b'{"messages": [']
    has_begun, comma, size = False, b"", 0
    for topic, seq in sorted(seqs.items(), key=itemgetter(1)):
        for one in await HttpCursor(reader, [topic], seq, None).take(1):
            if not one.name and parse_after(one.position)[0] <= last_seq:  # otherwise the stream has it
                portion += (comma, one.json)
                comma, size = b",\n", size + size_of(one.json)
        if size >= PORTION_BYTES:  # send in parts, to bound the memory that a slow reader holds
            if not has_begun:
                has_begun = True
                await request.send(request.streaming_head(JSON))
            await send_json(request, portion)
            portion, size = [], 0
    portion.append(_end(position, last_seq))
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


async def _newest_seqs(request: Request, filters: Sequence[str]) -> dict[str, int]:
    """The newest seq of each matching topic."""
    seqs, after, more = dict[str, int](), "", True
    while more:
        await request.throttle()
        page = await request.context.reader.topics(after, filters)
        seqs |= {row["topic"]: row["last_seq"] for row in page["rows"]}
        if len(seqs) > LATEST_MAX:
            raise BadRequest(f"more than {LATEST_MAX} topics match: choose a filter for fewer")
        more, after = page["more"], page["rows"][-1]["topic"] if page["rows"] else after
    return seqs


def _page(events: list[ReaderEvent], position: str, last_seq: int) -> list[Json]:
    notices = [text for one in events if one.name for text in (b'"%s": ' % one.name.encode(), one.json, b", ")]
    lines = with_commas(one.json for one in events if not one.name)
    return [b"{", *notices, b'"messages": [', *lines, _end(position, last_seq)]


def _end(position: str, last_seq: int) -> bytes:
    return b"], " + json.dumps({"after": position, "last_seq": last_seq}).encode().removeprefix(b"{") + b"\n"
