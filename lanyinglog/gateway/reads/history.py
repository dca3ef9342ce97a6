"""Reads a log backwards over HTTP: ``before=`` on ``/v1/messages``, and ``/v1/count``. See `session.history`."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace

import trio

from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import decoded_size
from lanyinglog.format.history import COUNT_FILTERS_MAX, COUNT_MAX, PageEnd, check_exact, only_log
from lanyinglog.format.positions import LOG_PATTERN, format_positions, parse_positions
from lanyinglog.gateway.http.responses import Response, as_json
from lanyinglog.gateway.reads import read
from lanyinglog.gateway.reads.freshness import MIN_SEQ, SEEN, wait_for_seen
from lanyinglog.gateway.reads.message_json import DECODERS, Json, json_of, messages_in, with_commas
from lanyinglog.gateway.reads.starts import LOG, check_exists, readers_of
from lanyinglog.gateway.routing.parameters import Parameter, number
from lanyinglog.gateway.routing.request import Request
from lanyinglog.session import history
from lanyinglog.wire.history import CountQuery, CountRequest, HistoryReply, HistoryRequest

INLINE_BYTES_MAX = 16 << 10
"""A page that decompresses to more than this is encoded in a thread."""
_NEWEST = "new"
_SEQS = "[0-9]{1,18}(,[0-9]{1,18})*"


def _parse_before(text: str) -> str:
    if text != _NEWEST:
        try:
            parse_positions(text)
        except BadRequest:
            raise BadRequest(f"before must be new, a seq, or the before value of a page, not {text!r:.99}") from None
    return text


def _parse_seqs(text: str) -> list[int]:
    if not re.fullmatch(_SEQS, text):
        raise BadRequest(f"after must be a seq, or one for each filter, as in 16,0,7, not {text!r:.99}")
    return [int(seq) for seq in text.split(",")]


_BEFORE = Parameter(
    "before",
    "Read backwards: the last messages below this position. It is new for the newest page, a seq, or the before value"
    " of a page. Excludes from, after and wait.",
    _parse_before,
    {"type": "string", "pattern": f"^(new|({LOG_PATTERN}:)?[1-9][0-9]{{0,17}}(@[0-9a-f]{{8}})?)$"},
)
MESSAGES = (*read.MESSAGES, _BEFORE, SEEN)
COUNT = (
    replace(read.FILTER, many_max=COUNT_FILTERS_MAX),
    Parameter(
        "after",
        "Count the messages after this seq. Either one for all filters, or one for each, with commas. Default: 0.",
        _parse_seqs,
        {"type": "string", "pattern": f"^{_SEQS}$"},
        default=[0],
    ),
    number(
        "limit",
        f"Each count stops here. Without it, counts are exact, and the status is 400 from {COUNT_MAX:,} messages on.",
        least=1,
        most=COUNT_MAX,
        default=None,
        whole=True,
    ),
    LOG,
    MIN_SEQ,
    SEEN,
)


async def messages(request: Request) -> Response | None:
    """Read a page of messages. It may hold fewer than are available; pass its after value to continue, or its before
    value to go further back.
    """
    values = request.values
    if values["before"] is None:
        return await read.messages(request)
    if values["from"] or values["after"] or values["wait"]:
        raise BadRequest("before reads backwards, so it can't be combined with from, after or wait")
    request.rights.check_subscribe(values["filter"])
    log = await _log_of(request, values["filter"])
    before = None if values["before"] == _NEWEST else values["before"]
    asked = HistoryRequest(tuple(values["filter"]), values["count"], before, log=log, bound=True)
    with ExitStack() as stack:
        [reader] = await readers_of(request, [log], stack)
        await wait_for_seen(request, reader)
        page = await history.read_page(asked, reader, request.rights)
        last_seq = reader.last_seq
    if sum(decoded_size(item.run) for item in page.push.items) <= INLINE_BYTES_MAX:
        return await read.respond_with(request, _encode(page, log, last_seq))
    texts = await trio.to_thread.run_sync(_encode, page, log, last_seq, limiter=DECODERS)
    return await read.respond_with(request, texts)


def _encode(page: HistoryReply, log: str, last_seq: int) -> list[Json]:
    texts = [
        json_of(message, oversized)
        for item in page.push.items
        for message, oversized in messages_in(
            bytes(item.run),
            first_seq=item.first_seq,
            timestamp=item.timestamp,
            skip=max(0, page.push.prev + 1 - item.first_seq),
            log=log,
        )
        if message.seq <= page.last
    ]
    _, at, era = (page.next or "").partition("@")
    position = f"{page.last}{at}{era}" if page.last else "0"
    about = {
        "after": format_positions({log: position}),
        "last_seq": last_seq,
        "before": page.before,
        "more": page.end.may_have_more,
        "trimmed": page.end is PageEnd.TRIMMED,
    }
    return [b'{"messages": [', *with_commas(texts), b"], " + json.dumps(about).encode().removeprefix(b"{") + b"\n"]


async def count(request: Request) -> Response:
    """Count the messages of each filter after a seq, such as those that a user has not read. For each, stopped says
    whether it has reached the limit, so that there may be more.
    """
    filters, seqs, limit = request.values["filter"], request.values["after"], request.values["limit"]
    if len(seqs) not in (1, len(filters)):
        raise BadRequest(f"after has {len(seqs)} seqs for {len(filters)} filters: give one, or one for each")
    request.rights.check_subscribe(filters)
    queries = [((pattern,), seq) for pattern, seq in zip(filters, seqs * len(filters), strict=False)]
    logs = [await _log_of(request, patterns) for patterns, _ in queries]
    found: dict[CountQuery, int] = {}
    for log in dict.fromkeys(logs):
        of_log = tuple(query for query, its_log in zip(queries, logs, strict=True) if its_log == log)
        with ExitStack() as stack:
            [reader] = await readers_of(request, [log], stack)
            await wait_for_seen(request, reader)
            asked = CountRequest(of_log, limit or COUNT_MAX, log=log, bound=True)
            found.update(zip(of_log, (await history.count(asked, reader, request.rights)).counts, strict=True))
    if limit is None:
        for (patterns, _), counted in found.items():
            check_exact(patterns, counted)
    counts = [found[query] for query in queries]
    return as_json({"counts": counts, "stopped": [counted == limit for counted in counts]})


async def _log_of(request: Request, filters: Sequence[str]) -> str:
    named = request.values[LOG.name]
    if named is None:
        return only_log(request.context.reader.routes, filters)
    await check_exists(request, named)
    request.context.reader.routes.check_reader(named, filters)
    return str(named)
