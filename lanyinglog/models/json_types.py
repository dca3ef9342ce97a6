"""Compares Python's types by what JSON makes of their values."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Literal, get_args, get_origin
from uuid import UUID

_JSON_TYPES: dict[str, tuple[type, ...]] = {
    "boolean": (bool,),  # first, because a bool is an int
    "number": (int, float),
    "string": (str, bytes, bytearray, date, time, timedelta, Decimal, UUID),
    "object": (Mapping,),
    "array": (Collection,),
}


def json_type_of(kind: Any) -> str | None:
    """The JSON type of the values of ``kind``. None if it is not known, as for a class with fields."""
    origin = get_origin(kind) or kind
    if not isinstance(origin, type):
        return None
    return next((name for name, classes in _JSON_TYPES.items() if issubclass(origin, classes)), None)


def item_type_of(kind: Any) -> Any:
    """The type of the items of an array, or of the values of an object. None for a tuple of a fixed length."""
    arguments = get_args(kind)
    if not arguments:
        return Any
    if arguments[-1] is ...:
        return arguments[0]
    if get_origin(kind) is tuple:
        return None
    return arguments[-1]


def takes_scalar(reader: Any, writer: Any) -> bool:
    """Whether each value of ``writer`` is a number, string or boolean of a JSON type that ``reader`` reads."""
    read_values, written_values = _values_of(reader), _values_of(writer)
    if read_values is not None:
        return written_values is not None and all(value in read_values for value in written_values)
    read = {json_type_of(reader)} - {None, "object", "array"}
    if reader is Decimal:  # it is written as a string, but reads a number too
        read.add("number")
    if written_values is None:
        return json_type_of(writer) in read
    return all(json_type_of(type(value)) in read for value in written_values)


def _values_of(kind: Any) -> list[Any] | None:
    """The values that a `Literal` or an Enum is written as. None for any other type."""
    if get_origin(kind) is Literal:
        return [value.value if isinstance(value, Enum) else value for value in get_args(kind)]
    if isinstance(kind, type) and issubclass(kind, Enum):
        return [member.value for member in kind]
    return None
