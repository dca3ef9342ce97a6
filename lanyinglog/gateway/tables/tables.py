"""Tables over HTTP: put, increment, get and delete a row, scan, list and drop tables. `watch` streams their changes.

This node answers reads from its own copy. A change is published like a message.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any

import trio
from msgspec import structs

from lanyinglog.access.rights import Rights
from lanyinglog.client.producer.acks import Ack
from lanyinglog.client.tables.sums import read_sum
from lanyinglog.client.tables.updates import RowTurns
from lanyinglog.client.warning_sink import warn
from lanyinglog.errors import BadRequest, Busy, Conflict, LanyingError, NoLeader, Outcome, SumUnknown
from lanyinglog.format import tables
from lanyinglog.format.conditions import Condition
from lanyinglog.format.increments import Increment
from lanyinglog.format.lineage import SEQ_MAX, Lineage
from lanyinglog.format.tables import (
    DELETES_WHEN_FULL_MAX,
    KEY_BYTES_MAX,
    NAME_BYTES_MAX,
    NAME_PATTERN,
    PAGE_ROWS_MAX,
    ROW_BYTES_MAX,
    Change,
    Row,
    RowPage,
)
from lanyinglog.gateway.http.etags import ConditionalHeaders, Version, parse_if_match, parse_if_none_match
from lanyinglog.gateway.http.responses import JSON, Refused, Response, as_json, problem
from lanyinglog.gateway.reads.freshness import MIN_SEQ
from lanyinglog.gateway.reads.history import INLINE_BYTES_MAX
from lanyinglog.gateway.reads.message_json import DECODERS
from lanyinglog.gateway.reads.starts import check_current, newest_seq
from lanyinglog.gateway.routing.parameters import Parameter, integer, key_prefix, number, row_key, switch
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.routing.row_json import row_json
from lanyinglog.gateway.writes.publish import IDEMPOTENCY_KEY, TIMEOUT, store_items
from lanyinglog.session import authorize
from lanyinglog.session.tables import read
from lanyinglog.tasks.backoff import Backoff
from lanyinglog.wire.tables import RowsGet, RowsScan

BYTES = "application/octet-stream"
SUM_PAUSE_S_MIN, SUM_PAUSE_S_MAX = 0.05, 0.5
"""The pauses between the attempts to read the sum of an increment."""
_ROW_JSON_BYTES = 128
"""About what the JSON of a row has beside its key, value and headers."""
_INERT = (("x-content-type-options", "nosniff"), ("content-security-policy", "sandbox; default-src 'none'"))
"""A value is a user's text, served from the dashboard's origin. So no browser may render or run it, whatever its
headers or its first bytes say.
"""


class NoRow(Refused):
    """The table has no row with this key. The code tells it from the 404 of a wrong URL."""

    code = "no_row"
    advice = "check the key, or put the row first"


def _true_or_false(text: str) -> bool:
    if text not in ("true", "false"):
        raise BadRequest(f"linearizable must be true or false, not {text!r:.99}")
    return text == "true"


def _format(text: str) -> str:
    if text not in ("raw", "json"):
        raise BadRequest(f"format must be raw or json, not {text!r:.99}")
    return text


TABLE_SCHEMA = {"type": "string", "maxLength": NAME_BYTES_MAX, "pattern": f"^{NAME_PATTERN}$"}
_PREFIX_SCHEMA = {"type": "string", "maxLength": KEY_BYTES_MAX}
KEY_SCHEMA = {**_PREFIX_SCHEMA, "minLength": 1}
TABLE = Parameter("table", "The table's name.", tables.check_table, TABLE_SCHEMA, "path")
_KEY = Parameter("key", "The row's key.", row_key, KEY_SCHEMA, "path")
PREFIX = Parameter("prefix", "Only rows whose keys begin with this.", key_prefix, _PREFIX_SCHEMA, default="")
ROWS_MIN_SEQ = integer(
    "min_seq",
    "Include every write up to this seq, such as the last_seq of your own put at another node.",
    least=0,
    default=0,
)
LINEARIZABLE = Parameter(
    "linearizable",
    "Include every write that was acknowledged before this request. With false, the read needs no leader.",
    _true_or_false,
    {"type": "boolean"},
    default=True,
)
_FORMAT = Parameter("format", "With json, the whole row, not only its value.", _format, {"enum": ["raw", "json"]})
_SCAN = (
    TABLE,
    PREFIX,
    Parameter("after", "Continue after this key: the after value of the previous page.", str, _PREFIX_SCHEMA),
    number("count", "Maximum number of rows to return.", least=1, most=PAGE_ROWS_MAX, default=100, whole=True),
    ROWS_MIN_SEQ,
    LINEARIZABLE,
)
_TAGS = {"type": "string", "pattern": r'^(\*|(W/)?"[!#-~]*"(, *(W/)?"[!#-~]*")*)$'}
_IF_MATCH = Parameter(
    "If-Match",
    "Only if the row has this ETag, or one of a list. With *, if it exists.",
    parse_if_match,
    _TAGS,
    "header",
)
_IF_NONE_MATCH = Parameter(
    "If-None-Match",
    "With *, only if the row does not exist. With ETags, only if it has none of them.",
    parse_if_none_match,
    _TAGS,
    "header",
)
_CHANGE = (TABLE, _KEY, TIMEOUT, IDEMPOTENCY_KEY, _IF_MATCH, _IF_NONE_MATCH)
_BY = integer("increment", "What to add. It may be negative. Default: 1.", default=1)
_MIN = integer("min", "If the sum would be below this, nothing is stored, and the status is 412.")
_INCREMENT = (TABLE, _KEY, _BY, _MIN, TIMEOUT, IDEMPOTENCY_KEY)
_PUT_SEQ = integer(
    "put_seq", "Get the sum that the increment with this seq made, if it was alone in its batch.", least=0
)
_GET = (TABLE, _KEY, _FORMAT, _PUT_SEQ, ROWS_MIN_SEQ, LINEARIZABLE)
_ALL = switch("all", "true", "Must be true, so that a URL that has lost its key drops no table.")


async def min_seq(request: Request) -> int:
    """The seq that a read must include.

    A linearizable read asks the leader. Check the user's rights before calling this, or anybody could put load on the
    leader.
    """
    asked = int(request.values[ROWS_MIN_SEQ.name])
    if not request.values[LINEARIZABLE.name]:
        return asked
    try:
        return max(asked, await newest_seq(request))
    except NoLeader as error:
        error.advice = "try another node, or add linearizable=false for rows that may be out of date"
        raise


async def _put(request: Request) -> Response:
    """Set a row. The body is its value, byte for byte, and must not be empty. The header ETag has its new version."""
    began, table, key = time.monotonic(), request.values[TABLE.name], request.values[_KEY.name]
    request.check_table_write(table, [key.encode()])
    value, lineage = await request.read_body(ROW_BYTES_MAX), request.context.reader.lineage
    stored = await _write(request, tables.put(table, key, value), began)
    etag = Version.of(stored["last_seq"], lineage or request.context.reader.lineage).etag
    return structs.replace(as_json(stored), headers=[("etag", etag)])


async def _increment(request: Request) -> Response:
    """Add to the whole number in a row, and get the sum that this request made. A missing row counts as 0."""
    began, values = time.monotonic(), request.values
    table, key = values[TABLE.name], values[_KEY.name]
    request.check_table_write(table, [key.encode()])
    request.refuse_headers("an increment adds to any version", "If-Match", "If-None-Match", "If-Unmodified-Since")
    if await request.read_body(ROW_BYTES_MAX):
        raise BadRequest("POST adds to a row, as in ?increment=-1&min=0, and takes no body. To set a row, use PUT")
    increment = Increment(table, key, values[_BY.name], values[_MIN.name]).checked()
    # The sum belongs to the write, so it is read with the write's rights. An edge takes them away when it is cut off.
    read_rows = partial(_read_until, request, request.rights, trio.current_time() + values[TIMEOUT.name])
    stored = await store_items(request, [increment.as_put()], began, [increment])
    try:
        stored["sum"] = await read_sum(read_rows, table, key, Ack(stored["first_seq"], stored["timestamp"]))
    except SumUnknown as error:  # after the status of an error, a client might add again
        stored["sum"] = None
        warn(error.message)
    return as_json(stored)


async def _read_until(request: Request, rights: Rights, deadline: float, asked: RowsGet) -> RowPage:
    """Reads at this process, and retries while it lags or changes its node.

    The caller of a plain read tries another server instead. The caller of an increment can't, or it would add again.
    """
    backoff = Backoff(SUM_PAUSE_S_MIN, SUM_PAUSE_S_MAX)
    while True:
        try:
            return await read(asked, request.context.reader, rights)
        except (NoLeader, Busy):
            if trio.current_time() >= deadline or request.context.server.drain.is_closing:
                raise
        await trio.sleep(backoff.next_s())


async def _delete(request: Request) -> Response:
    """Delete a row, if there is one."""
    change = tables.delete(request.values[TABLE.name], request.values[_KEY.name])
    return as_json(await _write(request, change, time.monotonic()))


async def _write(request: Request, change: Change, began: float) -> dict[str, Any]:
    table, key, wanted = request.values[TABLE.name], request.values[_KEY.name], ConditionalHeaders.of(request.values)
    if wanted.if_match is None:  # or it takes precedence (RFC 9110, 13.1.4)
        request.refuse_headers("a row's version is its ETag and not a date", "If-Unmodified-Since")
        if wanted.if_none_match is None:
            return await store_items(request, [change], began)
    version = wanted.only_version
    if version is not None:
        return await store_items(request, [change], began, [Condition(table, key, *version)])
    request.check_table_write(table, [key.encode()])
    request.rights.check_table_read(table, [key.encode()])
    pauses, ends_at = RowTurns(), trio.current_time() + request.values[TIMEOUT.name]
    turn = request.context.row_locks.setdefault((table, key), trio.Lock())
    while True:
        with trio.move_on_at(ends_at) as waiting:  # it can't cancel the write, whose outcome would be unknown
            await turn.acquire()
        if waiting.cancelled_caught:
            raise Busy(f"the row {key!r} has too many writers for a comparison with * or a list: send its ETag")
        tried_at = trio.current_time()
        try:
            stored = await _write_after_reading(request, change, began, wanted)
            if stored is not None:
                return stored
        finally:
            turn.release()
        pauses.note_attempt(tried_at, trio.current_time(), has_won=False)
        await trio.sleep_until(pauses.resume_at)


async def _write_after_reading(
    request: Request, change: Change, began: float, wanted: ConditionalHeaders
) -> dict[str, Any] | None:
    """Reads the row, tests it against the headers ``wanted``, and writes ``change`` if the row is still unchanged.

    Returns the response's fields, or None if the row has changed meanwhile. Raises `Conflict` if a header is false. The
    read is needed because the log tests only for one seq.
    """
    table, key = request.values[TABLE.name], request.values[_KEY.name]
    page, lineage = await _read(request, RowsGet(table, (key,), await newest_seq(request)))
    seq = page.rows[0].seq if page.rows else 0
    failed = wanted.failed(seq, lineage)
    if failed is None or request.idempotency_key is not None:
        # No row has the highest seq, so that only asks whether an earlier attempt is stored.
        if failed is None:
            version = Version.of(seq, lineage)
        else:
            version = Version(SEQ_MAX)
        with suppress(Conflict):
            return await store_items(request, [change], began, [Condition(table, key, *version)])
    if failed is None:
        return None
    if seq:
        state = f"has the ETag {Version.of(seq, lineage).etag}"
    else:
        state = "does not exist"
    raise Conflict(f"{failed} is false: the row {key!r} of table {table} {state}", hint=f"0:{seq}")


async def _drop(request: Request) -> Response:
    """Delete all rows of a table, a page at a time. Rows that others put meanwhile may stay."""
    table, deleted = request.values[TABLE.name], 0
    if request.values[_ALL.name] is None:
        raise BadRequest(f"add a key to delete one row, or ?all=true to delete all rows of table {table}")
    request.refuse_headers("only a row has a version", "If-Match", "If-None-Match", "If-Unmodified-Since")
    request.check_table_write(table, [b""])  # only a right to the whole table covers the empty key
    request.rights.check_table_read(table, [b""])
    asked = RowsScan(table, "", None, DELETES_WHEN_FULL_MAX, await newest_seq(request))
    try:
        while True:
            page, _ = await _read(request, asked)
            if page.rows:
                if not deleted:
                    client = await request.context.client.get()
                    await client.announce("table_drop", table, request.values[TIMEOUT.name])
                await store_items(request, [tables.delete(table, row.key) for row in page.rows], time.monotonic())
            deleted += len(page.rows)
            if page.after is None:
                return as_json({"deleted": deleted})
            asked = structs.replace(asked, after=page.after)
    except LanyingError as error:
        if deleted:
            error.outcome = Outcome.UNKNOWN
        return problem(error, is_partial=deleted > 0, if_unknown="repeat the request for the rest", deleted=deleted)


async def _read(request: Request, asked: RowsGet | RowsScan) -> tuple[RowPage, Lineage]:
    """Reads a page of rows with the caller's rights, and returns it with the log's eras from before the read.

    If a restore comes between, an ETag is too old and never too new.
    """
    reader = request.context.reader
    lineage = reader.lineage
    return await read(asked, reader, request.rights), lineage or reader.lineage


async def _get(request: Request) -> Response:
    """Get a row's value, byte for byte. The header Row-Seq has the seq of the put, and ETag is for If-Match."""
    table, key = request.values[TABLE.name], request.values[_KEY.name]
    request.rights.check_table_read(table, [key.encode()])
    put_seq = request.values[_PUT_SEQ.name]
    if put_seq is None:
        seq = await min_seq(request)
    else:  # what one message has put never changes, so it needs no leader
        seq = request.values[ROWS_MIN_SEQ.name]
    page, lineage = await _read(request, RowsGet(table, (key,), seq, put_seq=put_seq))
    if not page.rows and put_seq is not None:
        raise NoRow(HTTPStatus.NOT_FOUND, f"the log has no single put of the row {key!r} at seq {put_seq}")
    if not page.rows:
        raise NoRow(HTTPStatus.NOT_FOUND, f"table {table} has no row {key!r} as of seq {page.seq}")
    (row,) = page.rows
    etag = Version.of(row.seq, lineage).etag
    response = Response(HTTPStatus.OK, row.value, BYTES, (*_INERT, ("row-seq", str(row.seq)), ("etag", etag)))
    if request.values[_FORMAT.name] == "json":
        return structs.replace(response, body=row_json(row, etag=etag) + b"\n", content_type=JSON)
    return response


async def _scan(request: Request) -> Response:
    """Read a page of rows, sorted by key. Unless its after value is null, pass that to continue."""
    values = request.values
    table, prefix = values[TABLE.name], values[PREFIX.name]
    request.rights.readable_keys(table, prefix.encode())
    asked = RowsScan(table, prefix, values["after"], values["count"], await min_seq(request))
    page, lineage = await _read(request, asked)
    if _is_small(page.rows):
        rows = _joined(page.rows, lineage)
    else:
        rows = await trio.to_thread.run_sync(_joined, page.rows, lineage, limiter=DECODERS)
    end = json.dumps({"after": page.after, "seq": page.seq}).encode().removeprefix(b"{")
    return Response(HTTPStatus.OK, b'{"rows": [%s], %s\n' % (rows, end), JSON)


def _is_small(rows: Sequence[Row]) -> bool:
    """Whether encoding ``rows`` is too little work to hand it to a thread."""
    size = 0
    for row in rows:
        size += _ROW_JSON_BYTES + len(row.key) + len(row.value)
        size += sum(len(name) + len(text) for name, text in row.headers.items())
        if size > INLINE_BYTES_MAX:
            return False
    return True


def _joined(rows: Sequence[Row], lineage: Lineage) -> bytes:
    return b",\n".join(row_json(row, etag=Version.of(row.seq, lineage).etag) for row in rows)


async def _list(request: Request) -> Response:
    """List the tables that have rows or a maximum age, with their sizes."""
    check_current(request.context.reader)
    return as_json(authorize.seen_by(request.rights, "tables", await request.context.reader.tables.listing()))


_ROW = "/v1/tables/{table}/{key}"
ROUTES = (
    Route(
        "PUT",
        _ROW,
        Rule.BY_NAME,
        _put,
        _CHANGE,
        {BYTES: "Value"},
        {JSON: "Stored"},
        tag=Tag.TABLES,
        operation_id="putRow",
    ),
    Route(
        "GET",
        _ROW,
        Rule.BY_NAME,
        _get,
        _GET,
        gives={BYTES: "Value", JSON: "Row"},
        tag=Tag.TABLES,
        operation_id="getRow",
    ),
    Route(
        "POST",
        _ROW,
        Rule.BY_NAME,
        _increment,
        _INCREMENT,
        gives={JSON: "Incremented"},
        tag=Tag.TABLES,
        operation_id="incrementRow",
    ),
    Route(
        "DELETE", _ROW, Rule.BY_NAME, _delete, _CHANGE, gives={JSON: "Stored"}, tag=Tag.TABLES, operation_id="deleteRow"
    ),
    Route(
        "GET",
        "/v1/tables/{table}",
        Rule.BY_NAME,
        _scan,
        _SCAN,
        gives={JSON: "Rows"},
        tag=Tag.TABLES,
        operation_id="scanTable",
    ),  # after the rows, which it matches too
    Route(
        "DELETE",
        "/v1/tables/{table}",
        Rule.BY_NAME,
        _drop,
        (TABLE, _ALL, TIMEOUT),
        gives={JSON: "Dropped"},
        tag=Tag.TABLES,
        operation_id="dropTable",
    ),
    Route(
        "GET",
        "/v1/tables",
        Rule.ADMITTED,
        _list,
        (MIN_SEQ,),
        gives={JSON: "Tables"},
        tag=Tag.TABLES,
        operation_id="listTables",
    ),
)
