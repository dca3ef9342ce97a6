"""Rows of tables as JSON, and puts and deletes in a JSON batch. A value that is not UTF-8 is ``value_b64``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lanyinglog.errors import BadRequest
from lanyinglog.format import tables
from lanyinglog.format.json_lines import content_fields, dumps, row_fields
from lanyinglog.format.tables import Change, Row

CHANGE_FIELDS = ("table", "key", "value", "value_b64", "headers", "delete")


def row_json(row: Row, **more: str) -> bytes:
    """``row`` as an object on one line, with ``more`` fields."""
    return dumps(row_fields(row) | more)


def parse_change(fields: Mapping[str, Any]) -> Change:
    """The put or delete that ``fields`` describe. `ValueError` says what is wrong with them."""
    if (strange := next((name for name in fields if name not in CHANGE_FIELDS), None)) is not None:
        raise ValueError(f"unknown field {strange!r:.99}; a change to a table has {', '.join(CHANGE_FIELDS)}")
    table, key = fields["table"], fields.get("key")
    value, headers = content_fields(fields, "value")
    if not isinstance(table, str) or not isinstance(key, str):
        raise ValueError("table and key must be strings")
    try:
        if value is not None and "delete" not in fields:
            return tables.put(table, key, value, headers)
        if fields.get("delete") is True and len(fields) == 3:
            return tables.delete(table, key)
    except BadRequest as error:
        raise ValueError(error.message) from error
    raise ValueError('a put has value or value_b64, and a delete only table, key and "delete": true')
