"""Reads a SQLModel table class, which pydantic builds through a constructor that converts nothing."""

from __future__ import annotations

import sys
from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin
from uuid import UUID

_CONVERTED_TYPES = (int, float, Decimal, date, time, timedelta, UUID, Enum, bytes)
"""The types that have a column type of their own. Text and JSON columns take their values as JSON has them."""


def is_table_class(kind: Any) -> bool:
    return hasattr(kind, "__sqlmodel_relationships__") and bool(kind.model_config.get("table"))


def row_reader(kind: Any) -> Callable[[bytes], Any]:
    """Returns a function that constructs a ``kind`` of a payload, and converts its fields of `_CONVERTED_TYPES`.

    That function raises `ValueError` for a value that can't be converted. It checks no more, because a row is
    published as it was constructed: a field may be null, missing or beyond its limits until the database gets it.
    """
    pydantic = sys.modules["pydantic"]
    converted_types = (*_CONVERTED_TYPES, pydantic.AwareDatetime, pydantic.NaiveDatetime)
    types_by_key = {}
    for name, field in kind.model_fields.items():
        field_type = _bare_type(field.annotation)
        if isinstance(field_type, type) and issubclass(field_type, converted_types):
            types_by_key[name] = types_by_key[field.alias or name] = field_type | None
    # pydantic has imported this module, and refuses the standard library's TypedDict before Python 3.12.
    columns = sys.modules["typing_extensions"].TypedDict(kind.__name__, types_by_key, total=False)
    columns.__pydantic_config__ = {**kind.model_config, "extra": "allow", "alias_generator": None}
    convert = pydantic.TypeAdapter(columns).validate_json
    construct = kind.__pydantic_validator__.validate_python  # the constructor and the model's own validators
    return lambda payload: construct(convert(payload), strict=False)


def _bare_type(annotation: Any) -> Any:
    """Returns ``annotation`` without ``| None``, and without the limits and validators of `Annotated`."""
    origin = get_origin(annotation)
    arguments = [argument for argument in get_args(annotation) if argument is not NoneType]
    is_optional = origin in (Union, UnionType) and len(arguments) == 1
    if is_optional or origin is Annotated:
        return _bare_type(arguments[0])
    return annotation
