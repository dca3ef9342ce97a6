"""Reads a SQLModel table class, which pydantic builds through a constructor that converts nothing."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any


def is_table_class(kind: Any) -> bool:
    return hasattr(kind, "__sqlmodel_relationships__") and bool(kind.model_config.get("table"))


def row_reader(kind: Any) -> Callable[[bytes], Any]:
    """Returns a function that converts a payload's values to their fields' types, and constructs a ``kind`` of them.

    That function raises `ValueError` for a value that can't be converted. It checks no more, because a row is
    published as it was constructed: a field may be null, missing or beyond its limits until the database gets it.
    """
    types_by_key = {}
    for name, field in kind.model_fields.items():
        types_by_key[name] = types_by_key[field.alias or name] = field.annotation | None
    # pydantic has imported this module, and refuses the standard library's TypedDict before Python 3.12.
    columns = sys.modules["typing_extensions"].TypedDict(kind.__name__, types_by_key, total=False)
    columns.__pydantic_config__ = {
        **kind.model_config,
        "extra": "allow",
        "alias_generator": None,
        "coerce_numbers_to_str": True,
    }
    convert = sys.modules["pydantic"].TypeAdapter(columns).validate_json
    construct = kind.__pydantic_validator__.validate_python  # the constructor and the model's own validators
    return lambda payload: construct(convert(payload), strict=False)
