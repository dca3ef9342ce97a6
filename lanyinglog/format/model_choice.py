"""Builds a validator that tells which member of a union pydantic selects for a value.

The application's validators may have state, as one has that refuses a repeated id. So that they run no more often than
in pydantic's own read, this validator is built from a copy of the schema that lacks them.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from lanyinglog.format.model_schemas import (
    NO_SCHEMAS,
    OBJECTS,
    Schema,
    definitions_used_by,
    has_wrong_shape,
    members_of,
    runs_validator,
    validator_of,
)

_VISITS_MAX = 64
"""How often the validators' stand-ins may get one object or array.

In a recursive union the real validators may be what keeps pydantic from trying every combination of members.
"""
_HOOKS = ("post_init", "custom_init", "generic_origin", "default_factory", "default_factory_takes_data")


class SearchTooLongError(RecursionError):
    """Unlike a `ValueError`, it ends pydantic's search."""


class _Instance:
    """Stands for every model and dataclass. Given the real class, pydantic would use that class's own validator."""


class _Visits:
    def __init__(self) -> None:
        self._by_id: dict[int, list[object]] = {}  # holding a value keeps its id from being used again

    def count(self, value: object) -> None:
        visits = self._by_id.setdefault(id(value), [])
        visits.append(value)
        if len(visits) > _VISITS_MAX:
            raise SearchTooLongError


def position_validator(union: Schema, definitions: dict[str, Schema]) -> Any:
    if isinstance(union["choices"], dict):  # a discriminator selects without the members
        choices: Any = {tag: _giving(position, {"type": "any"}) for position, tag in enumerate(union["choices"])}
    else:
        choices = [_giving(position, _without_code(member)) for position, member in enumerate(members_of(union))]
    copy = union | {"choices": choices}
    copy.pop("ref", None)  # a recursive member must still refer to the real union
    return validator_of(copy, _without_code(definitions_used_by(copy, definitions)))


def position_for(value: object, validator: Any) -> int | None:
    """The selected member's position among `members_of`. `None` if pydantic refuses the value."""
    try:
        return int(validator.validate_json(json.dumps(value), context=_Visits()))
    except SearchTooLongError:
        raise
    except Exception:  # a discriminator function may fail in any way on another member's value
        return None


def _giving(result: int, schema: Schema) -> Any:
    return sys.modules["pydantic_core"].core_schema.no_info_after_validator_function(lambda _: result, schema)


def _without_code(part: Any) -> Any:
    if isinstance(part, list | tuple):
        return type(part)(map(_without_code, part))
    if not isinstance(part, dict):
        return part
    if not isinstance(part.get("type"), str):  # fields by their names
        return {name: _without_code(child) for name, child in part.items()}
    copy = {key: child for key, child in part.items() if key not in _HOOKS}
    for key in copy.keys() - NO_SCHEMAS:
        copy[key] = _without_code(copy[key])
    return copy | _replacements(part, copy)


def _replacements(schema: Schema, copy: Schema) -> Schema:
    """The entries that take the place of the application's code. They accept what that code may accept."""
    kind = schema["type"]
    if schema.get("custom_init"):
        return {"cls": _Instance, "schema": _converting(copy["schema"])}
    if kind in ("model", "dataclass"):
        return {"cls": _Instance}
    if "default_factory" in schema:
        return {"default": None, "validate_default": False}
    if kind == "default":
        return {"validate_default": False}
    if kind == "chain":  # a later step gets what a validator has returned
        return {"steps": copy["steps"][:1]}
    if not runs_validator(schema):
        return {}
    if kind in ("function-before", "function-wrap"):
        return _converting(copy["schema"])
    accepting = {"type": "no-info", "function": _unchanged}
    if kind == "enum":
        return {"type": "function-plain", "function": accepting}
    return {"function": accepting}


def _unchanged(value: object) -> object:
    return value


def _converting(inner: Schema) -> Schema:
    """Stands for a validator that may convert its input."""
    target = inner
    while target["type"] in ("function-wrap", "function-after"):
        target = target["schema"]
    function = {"type": "with-info", "function": partial(_convert, target)}
    return {"type": "function-wrap", "function": function, "schema": inner}


def _convert(target: Schema, value: object, validate: Callable[[object], object], info: Any) -> object:
    if isinstance(value, dict | list):
        info.context.count(value)
    try:
        return validate(value)
    except ValueError:
        if isinstance(value, dict) or target["type"] in OBJECTS or has_wrong_shape(value, target):
            raise  # `MemberSelection` takes into account that a validator may repair this
        return value
