"""Validates the fields of a frame's header. A missing field, or a wrong type or range, rejects the frame.

Unknown keys are ignored, so that a later version can add some. Keys that begin with ``!`` are the exception: they
change the meaning of the frame, so a reader that does not know them must reject it. Version 1 has none.
"""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from typing import Any

import msgspec

from lanyinglog.errors import ProtocolError
from lanyinglog.format.tables import KEY_BYTES_MAX
from lanyinglog.format.topics import FILTER_BYTES_MAX

U32_MAX = 0xFFFF_FFFF
SEQ_MAX = (1 << 63) - 1
"""The largest seq, timestamp or other 64-bit number. It fits a signed 64-bit integer in any language."""
NAME_BYTES_MAX = 255
TEXT_BYTES_MAX = 8_192


class Value(msgspec.Struct, frozen=True):
    """The allowed values of a field or argument.

    ``low`` and ``high`` bound a number, the length of bytes, or that of a list if ``items`` is given. ``high`` also
    bounds the bytes of a string. A nullable field may be missing.
    """

    type: type
    low: int = 0
    high: int = SEQ_MAX
    or_null: bool = False
    items: Value | None = None

    def fits(self, value: object) -> bool:
        if type(value) is int:
            return self.type is int and self.low <= value <= self.high
        if value is None:
            return self.or_null
        if type(value) is str:
            return self.type is str and len(value.encode(errors="replace")) <= self.high
        if type(value) is bytes:
            return self.type is bytes and self.low <= len(value) <= self.high
        if type(value) is list and self.items is not None:
            return self.type is list and self.low <= len(value) <= self.high and all(map(self.items.fits, value))
        return type(value) is self.type

    def __str__(self) -> str:
        of_items = f" of {self.low} to {self.high} values, each {self.items}" if self.items is not None else ""
        names = {str: f"a text of at most {self.high} bytes", dict: "an object", bool: "true or false"}
        names[list] = f"a list{of_items}"
        names[bytes] = f"{self.high} bytes"
        return names.get(self.type, f"{self.low} to {self.high}") + (" or null" if self.or_null else "")


TEXT = Value(str, high=NAME_BYTES_MAX)
TEXT_OR_NULL = Value(str, high=NAME_BYTES_MAX, or_null=True)
FILTER = Value(str, high=FILTER_BYTES_MAX)
FILTER_OR_NULL = Value(str, high=FILTER_BYTES_MAX, or_null=True)
ROW_KEY = Value(str, high=KEY_BYTES_MAX)
ROW_KEY_OR_NULL = Value(str, high=KEY_BYTES_MAX, or_null=True)
COUNT = Value(int)
COUNT_OR_NULL = Value(int, or_null=True)


class Fields:
    """Validates and reads the fields of a frame's header. ``kind`` is the frame's name for error messages."""

    __slots__ = ("_header", "_kind")

    def __init__(self, kind: str, header: Mapping[str, Any]) -> None:
        for key in header:
            if key.startswith("!"):
                raise ProtocolError(f"{kind}: the critical field {key!r} is not known here")
        self._kind = kind
        self._header = header

    def read(self, values: Mapping[str, Value]) -> dict[str, Any]:
        """Validates and returns the fields in ``values``, by name. A missing nullable field is None."""
        found = {}
        for name, value in values.items():
            found[name] = given = self._header.get(name)
            if type(given) is int and value.type is int and value.low <= given <= value.high:
                continue  # most fields are numbers
            if not value.fits(given):
                # `repr` would end in a RecursionError for a value that is nested a thousand deep.
                shown = reprlib.repr(given) if name in self._header else "missing"
                raise self.fail(f"{name} is {shown}, expected {value}")
        return found

    def fail(self, reason: str) -> ProtocolError:
        return ProtocolError(f"{self._kind}: {reason}")
