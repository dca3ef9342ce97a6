"""Tables over HTTP: put, get and delete a row, scan by prefix, and list tables. `watch` streams their changes.

This node answers reads from its own copy. A change is published like a message.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from dataclasses import replace
from http import HTTPStatus

import trio

from lanyinglog.errors import BadRequest
from lanyinglog.format import tables
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.tables import KEY_BYTES_MAX, NAME_BYTES_MAX, NAME_PATTERN, PAGE_ROWS_MAX, ROW_BYTES_MAX, Row
from lanyinglog.gateway.message_json import DECODERS
from lanyinglog.gateway.parameters import Parameter, key_prefix, number, row_key
from lanyinglog.gateway.publish import IDEMPOTENCY_KEY, TIMEOUT, publish_items
from lanyinglog.gateway.request import Request, Route
from lanyinglog.gateway.responses import JSON, Refused, Response, as_json
from lanyinglog.gateway.row_json import row_json
from lanyinglog.gateway.starts import check_current, newest_seq
from lanyinglog.session import authorize
from lanyinglog.session.tables import read
from lanyinglog.wire.tables import RowsGet, RowsScan

BYTES = "application/octet-stream"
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


def _seq(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 19 and int(text) <= SEQ_MAX):
        raise BadRequest(f"min_seq must be a seq, not {text!r:.99}")
    return int(text)


TABLE_SCHEMA = {"type": "string", "maxLength": NAME_BYTES_MAX, "pattern": f"^{NAME_PATTERN}$"}
_PREFIX_SCHEMA = {"type": "string", "maxLength": KEY_BYTES_MAX}
KEY_SCHEMA = {**_PREFIX_SCHEMA, "minLength": 1}
TABLE = Parameter("table", "The table's name.", tables.check_table, TABLE_SCHEMA, "path")
_KEY = Parameter("key", "The row's key.", row_key, KEY_SCHEMA, "path")
PREFIX = Parameter("prefix", "Only rows whose keys begin with this.", key_prefix, _PREFIX_SCHEMA, default="")
FRESHNESS = (
    Parameter(
        "min_seq",
        "Include every write up to this seq, such as the last_seq of your own put at another node.",
        _seq,
        {"type": "integer", "format": "int64", "minimum": 0},
        default=0,
    ),
    Parameter(
        "linearizable",
        "Include every write that was acknowledged before this request. It costs a round trip to the leader.",
        _true_or_false,
        {"type": "boolean"},
        default=False,
    ),
)
_FORMAT = Parameter("format", "With json, the whole row, not only its value.", _format, {"enum": ["raw", "json"]})
_SCAN = (
    TABLE,
    PREFIX,
    Parameter("after", "Continue after this key: the after value of the previous page.", str, _PREFIX_SCHEMA),
    number("count", "Maximum number of rows to return.", least=1, most=PAGE_ROWS_MAX, default=100, whole=True),
    *FRESHNESS,
)
_CHANGE = (TABLE, _KEY, TIMEOUT, IDEMPOTENCY_KEY)


async def min_seq(request: Request) -> int:
    """The seq that a read must include. The caller checks the rights first, so that only readers cost the leader."""
    values = request.values
    return max(int(values["min_seq"]), await newest_seq(request) if values["linearizable"] else 0)


def _refuse_conditions(request: Request) -> None:
    """Ignoring a condition would overwrite the row. The status is not 412, which a client would retry for ever."""
    for name in ("If-Match", "If-None-Match", "If-Unmodified-Since"):
        if name.lower() in request.headers:
            raise BadRequest(f"tables have no compare-and-set, so a write can't have the header {name}")


async def _put(request: Request) -> Response:
    """Set a row. The body is its value, byte for byte, and must not be empty."""
    _refuse_conditions(request)
    began, table, key = time.monotonic(), request.values[TABLE.name], request.values[_KEY.name]
    request.check_table_write(table, [key.encode()])
    return await publish_items(request, [tables.put(table, key, await request.read_body(ROW_BYTES_MAX))], began)


async def _delete(request: Request) -> Response:
    """Delete a row, if there is one."""
    _refuse_conditions(request)
    change = tables.delete(request.values[TABLE.name], request.values[_KEY.name])
    return await publish_items(request, [change], time.monotonic())


async def _get(request: Request) -> Response:
    """Get a row's value, byte for byte. The header Row-Seq has the seq of the put."""
    table, key = request.values[TABLE.name], request.values[_KEY.name]
    request.rights.check_table_read(table, [key.encode()])
    page = await read(RowsGet(table, (key,), await min_seq(request)), request.context.reader, request.rights)
    if not page.rows:
        raise NoRow(HTTPStatus.NOT_FOUND, f"table {table} has no row {key!r} as of seq {page.seq}")
    (row,) = page.rows
    response = Response(HTTPStatus.OK, row.value, BYTES, (*_INERT, ("row-seq", str(row.seq))))
    if request.values[_FORMAT.name] == "json":
        return replace(response, body=row_json(row) + b"\n", content_type=JSON)
    return response


async def _scan(request: Request) -> Response:
    """Read a page of rows, sorted by key. Unless its after value is null, pass that to continue."""
    values = request.values
    table, prefix = values[TABLE.name], values[PREFIX.name]
    request.rights.readable_keys(table, prefix.encode())
    asked = RowsScan(table, prefix, values["after"], values["count"], await min_seq(request))
    page = await read(asked, request.context.reader, request.rights)
    rows = await trio.to_thread.run_sync(_joined, page.rows, limiter=DECODERS)
    end = json.dumps({"after": page.after, "seq": page.seq}).encode().removeprefix(b"{")
    return Response(HTTPStatus.OK, b'{"rows": [%s], %s\n' % (rows, end), JSON)


def _joined(rows: Sequence[Row]) -> bytes:
    return b",\n".join(map(row_json, rows))


async def _list(request: Request) -> Response:
    """List the tables that have rows, with their sizes."""
    check_current(request.context.reader)
    return as_json(authorize.seen_by(request.rights, "tables", await request.context.reader.tables.listing()))


_ROW = "/v1/tables/{table}/{key}"
ROUTES = (
    Route("PUT", _ROW, _put, _CHANGE, {BYTES: "Value"}, {JSON: "Stored"}),
    Route("GET", _ROW, _get, (TABLE, _KEY, _FORMAT, *FRESHNESS), gives={BYTES: "Value", JSON: "Row"}),
    Route("DELETE", _ROW, _delete, _CHANGE, gives={JSON: "Stored"}),
    Route("GET", "/v1/tables/{table}", _scan, _SCAN, gives={JSON: "Rows"}),  # after the rows, which it matches too
    Route("GET", "/v1/tables", _list, gives={JSON: "Tables"}),
)
