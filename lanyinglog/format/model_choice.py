"""Builds a validator that tells which member of a union pydantic selects for a value.

The application's validators may have state, as one has that refuses a repeated id. So that they run no more often than
in pydantic's own read, this validator is built from a copy of the schema that lacks them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from lanyinglog.format.model_schemas import (
    NO_SCHEMAS,
    VALIDATORS,
    Schema,
    has_own_lookup,
    members_of,
    module_of,
    validator_of,
)

_STATELESS_MODULES = ("pydantic.networks", "pydantic._internal._validators")
"""Their functions read types such as URLs and IP addresses. Others of pydantic wrap the application's."""
_HOOKS = ("post_init", "custom_init", "generic_origin", "default_factory", "default_factory_takes_data")


class _Instance:
    """Stands for every model and dataclass. Given the real class, pydantic would use that class's own validator."""


def position_validator(union: Schema, definitions: dict[str, Schema]) -> Any:
    """Returns the member's position among `members_of`."""
    if isinstance(union["choices"], dict):  # a discriminator selects without the members
        choices: Any = {tag: _giving(position, {"type": "any"}) for position, tag in enumerate(union["choices"])}
    else:
        choices = [_giving(position, _without_code(member)) for position, member in enumerate(members_of(union))]
    copy = union | {"choices": choices}
    copy.pop("ref", None)  # a recursive member must still refer to the real union
    return validator_of(copy, _without_code(definitions))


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
    return copy | _replacements(part)


def _replacements(schema: Schema) -> Schema:
    """The entries that take the place of the application's code. They accept what that code may accept."""
    kind = schema["type"]
    if kind in ("model", "dataclass"):
        return {"cls": _Instance}
    if "default_factory" in schema:
        return {"default": None, "validate_default": False}
    if kind == "default":
        return {"validate_default": False}
    if kind == "enum" and has_own_lookup(schema):
        return {"type": "function-plain", "function": _calling(_unchanged)}
    if kind == "chain":  # a later step gets what a validator has returned
        return {"steps": [_without_code(schema["steps"][0])]}
    if kind not in VALIDATORS or module_of(schema["function"]["function"]) in _STATELESS_MODULES:
        return {}
    if kind in ("function-before", "function-wrap"):
        return {"type": "function-wrap", "function": _calling(_validate_objects)}
    return {"function": _calling(_unchanged)}


def _calling(function: Callable[..., object]) -> Schema:
    return {"type": "no-info", "function": function}


def _unchanged(value: object) -> object:
    return value


def _validate_objects(value: object, validate: Callable[[object], object]) -> object:
    """A validator may convert any value. For an object, `MemberSelection` takes that into account."""
    try:
        return validate(value)
    except ValueError:
        if isinstance(value, dict):
            raise
        return value
