"""How a caller asks that a read includes what another process has given it: a parameter, and a header."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

from lanyinglog.errors import BadRequest
from lanyinglog.format.positions import LOG_PATTERN, parse_positions
from lanyinglog.format.routes import MAIN, in_words
from lanyinglog.gateway.reads.starts import LOG, check_exists, logs_to_read, newest_seq, readers_of
from lanyinglog.gateway.routing.parameters import Parameter, integer
from lanyinglog.gateway.routing.request import Request
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.session.tables import catch_up

MIN_SEQ = integer(
    "min_seq",
    "Include every commit up to this seq of the log that is read, such as the seq of a job or a webhook's event.",
    least=0,
    default=0,
)
"""A route only has to list it: `gateway.authorized` waits before the handler runs."""
MAIN_MIN_SEQ = integer("min_seq", "Include every commit up to this seq of the log main.", least=0, default=0)
"""For a handler that waits by itself, because it must first check the caller's rights."""
SEEN = Parameter(
    "Lanyinglog-Seen",
    "For client libraries: the newest seq of each log that the client has been given, as in main:17,quotes:4. It works"
    " like min_seq, but only up to the end of the log, which a restore may have moved.",
    parse_positions,
    {"type": "string", "pattern": f"^{LOG_PATTERN}:[1-9][0-9]{{0,17}}(,{LOG_PATTERN}:[1-9][0-9]{{0,17}})*$"},
    "header",
)


@asynccontextmanager
async def having_min_seq(request: Request) -> AsyncIterator[None]:
    """Waits for `MIN_SEQ`, and keeps following that log in its block. Raises `NoLeader` if the seq does not come."""
    request.rights.check_subscribe(request.values.get("filter", ()))
    with ExitStack() as stack:
        [reader] = await readers_of(request, [await _log_of_min_seq(request)], stack)
        await catch_up(reader, request.values[MIN_SEQ.name])
        yield


async def _log_of_min_seq(request: Request) -> str:
    named: str | None = request.values.get(LOG.name)
    if named:
        await check_exists(request, named)
        return named
    if "filter" not in request.values:
        return MAIN
    logs = logs_to_read(request)
    if len(logs) > 1:
        raise BadRequest(f"min_seq counts in one log, but the filters span {in_words(logs)}: add log=NAME")
    return logs[0]


async def wait_for_seen(request: Request, reader: ReadableLog) -> None:
    """Waits for the seq that `SEEN` has for the log of ``reader``. Raises `NoLeader` if it does not come."""
    positions = request.values[SEEN.name]
    if positions is None or reader.name not in positions:
        return
    seq, _ = positions[reader.name]
    if reader.last_seq < seq:
        await catch_up(reader, min(seq, await newest_seq(request, reader.name)))
