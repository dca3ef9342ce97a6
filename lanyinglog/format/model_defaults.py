"""Recognizes a field's default in a payload.

pydantic validates a stored value, but no default. A stored default that validation would change is therefore not
renamed, so that the field gets the default itself.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from functools import partial

from lanyinglog.format.model_schemas import (
    OBJECTS,
    Schema,
    definitions_used_by,
    has_function,
    has_serializer,
    parts_of,
    validator_of,
    written_by_field,
)
from lanyinglog.format.models import MASK, to_builtins

ABSENT = object()
_EMPTY_DEFAULTS: dict[str, object] = {"nullable": None, "list": [], "dict": {}}
"""By the type of a schema, the default that validation passes to none of its inner schemas."""


def may_change_default(field: Schema, config: Schema, definitions: dict[str, Schema]) -> bool:
    """Whether validation may convert or refuse the written form of a field's default."""
    if field["type"] != "default":
        return False
    inner = field["schema"]
    if has_serializer(field) or has_serializer(inner):
        return True
    if _is_empty_default(field):
        return False
    if has_function(inner, definitions):
        return True
    if "default" in field:
        return not _survives_validation(field["default"], inner, config, definitions)
    # A factory may have state, so it is called only if its result may come back as another member of a union.
    parts = list(parts_of(inner, definitions))
    has_union = any("choices" in part for part in parts)
    return has_union and any(part["type"] in OBJECTS for part in parts)


def _is_empty_default(field: Schema) -> bool:
    empty = _EMPTY_DEFAULTS.get(field["schema"]["type"], ABSENT)
    if "default" not in field:
        return field["default_factory"] is type(empty)
    return type(field["default"]) is type(empty) and not field["default"]


def _survives_validation(default: object, schema: Schema, config: Schema, definitions: dict[str, Schema]) -> bool:
    with suppress(Exception):  # the default need not be valid, writable or comparable
        validator = validator_of(schema, definitions_used_by(schema, definitions), config)
        validated = validator.validate_json(sys.modules["pydantic_core"].to_json(default))
        return type(validated) is type(default) and bool(validated == default)
    return False


def written_default(field: Schema, definitions: dict[str, Schema]) -> object:
    """What a publish writes in this field for a default that has no factory, or else `ABSENT`."""
    if "default" not in field:
        return ABSENT
    with suppress(Exception):  # the serializer may need its model
        return written_by_field(field["default"], field, definitions_used_by(field, definitions))
    return ABSENT


def _constant_default(schema: Schema) -> object:
    """What pydantic gives an absent field, or `ABSENT` unless that is always written the same."""
    factory = schema.get("default_factory")
    if factory is None:
        return schema.get("default", ABSENT)
    with suppress(Exception):  # it may need arguments, or the writer's environment
        default = factory()
        if default == factory():
            return default
        if MASK.decode() in str(to_builtins(default, is_published=False)):  # all secrets are written as the same mask
            return default
    return ABSENT


def is_default(value: object, schema: Schema) -> bool:
    default = _constant_default(schema)
    # The model's own spelling of bytes and durations depends on its settings, so both libraries' are tried.
    for write in (partial(to_builtins, is_published=False), sys.modules["pydantic_core"].to_jsonable_python):
        with suppress(TypeError, ValueError):  # it has no default, or this library can't write it
            written = json.loads(json.dumps(write(default)))
            if is_same_json(written, value):
                return True
    return False


def is_same_json(first: object, second: object) -> bool:
    """Python takes `True` for 1."""
    return first == second and isinstance(first, bool) == isinstance(second, bool)
