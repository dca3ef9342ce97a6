"""Builds a validator that tells which member of a union pydantic selects for a value.

The application's validators may have state, as one has that refuses a repeated id. So that they run no more often than
in pydantic's own read, this validator is built from a copy of the schema that lacks them.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from typing import Any

from lanyinglog.format.model_schemas import NO_SCHEMAS, Schema, members_of, runs_validator, validator_of

_VISITS_MAX = 64
"""How often the validators' stand-ins may get one object or array.

In a recursive union the real validators may be what keeps pydantic from trying every combination of members.
"""
_HOOKS = ("post_init", "custom_init", "generic_origin", "default_factory", "default_factory_takes_data")


class _Instance:
    """Stands for every model and dataclass. Given the real class, pydantic would use that class's own validator."""


class _Visits:
    def __init__(self) -> None:
        self._by_id: dict[int, list[object]] = {}  # holding a value keeps its id from being used again

    def count(self, value: object) -> None:
        visits = self._by_id.setdefault(id(value), [])
        visits.append(value)
        if len(visits) > _VISITS_MAX:
            raise RuntimeError("too many visits")  # unlike a `ValueError`, this ends pydantic's search


def position_validator(union: Schema, definitions: dict[str, Schema]) -> Any:
    if isinstance(union["choices"], dict):  # a discriminator selects without the members
        choices: Any = {tag: _giving(position, {"type": "any"}) for position, tag in enumerate(union["choices"])}
    else:
        choices = [_giving(position, _without_code(member)) for position, member in enumerate(members_of(union))]
    copy = union | {"choices": choices}
    copy.pop("ref", None)  # a recursive member must still refer to the real union
    return validator_of(copy, _without_code(_definitions_used_by(copy, definitions)))


def position_for(value: object, validator: Any) -> int | None:
    """The selected member's position among `members_of`. `None` if pydantic refuses, or searches for too long."""
    try:
        return int(validator.validate_json(json.dumps(value), context=_Visits()))
    except Exception:  # a discriminator function may fail in any way on another member's value
        return None


def _definitions_used_by(schema: Schema, definitions: dict[str, Schema]) -> dict[str, Schema]:
    """A large type has many unions, and each would otherwise compile all of its models."""
    used: dict[str, Schema] = {}
    pending = list(_references_in(schema))
    while pending:
        reference = pending.pop()
        if reference not in used:
            used[reference] = definitions[reference]
            pending.extend(_references_in(used[reference]))
    return used


def _references_in(part: object) -> Iterator[str]:
    if isinstance(part, list | tuple):
        for child in part:
            yield from _references_in(child)
    elif not isinstance(part, dict):
        return
    elif not isinstance(part.get("type"), str):  # fields by their names
        yield from _references_in(list(part.values()))
    elif part["type"] == "definition-ref":
        yield part["schema_ref"]
    else:
        yield from _references_in([child for key, child in part.items() if key not in NO_SCHEMAS])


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
    converting = {"type": "function-wrap", "function": {"type": "with-info", "function": _validate_objects}}
    if schema.get("custom_init"):
        return {"cls": _Instance, "schema": converting | {"schema": copy["schema"]}}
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
        return converting
    accepting = {"type": "no-info", "function": _unchanged}
    if kind == "enum":
        return {"type": "function-plain", "function": accepting}
    return {"function": accepting}


def _unchanged(value: object) -> object:
    return value


def _validate_objects(value: object, validate: Callable[[object], object], info: Any) -> object:
    """A validator may convert any value. For an object, `MemberSelection` takes that into account."""
    if isinstance(value, dict | list):
        info.context.count(value)
    try:
        return validate(value)
    except ValueError:
        if isinstance(value, dict):
            raise
        return value
