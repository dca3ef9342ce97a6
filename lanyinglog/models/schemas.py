"""Answers questions about a part of pydantic's core schema, which describes how a type is read and written."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from operator import attrgetter
from typing import Any

Schema = dict[str, Any]
Definitions = dict[str, Schema]
"""The schemas that others refer to, by their references."""

OBJECTS = ("model-fields", "dataclass-args", "typed-dict")
_NO_SCHEMAS = ("default", "metadata", "serialization", "config", "expected", "members", "custom_error_context")
"""The keys of a schema whose values describe no part of the type."""
_INNER_SCHEMAS = ("schema", "json_schema", "lax_schema")
_ARRAYS = ("deque", "frozenset", "generator", "list", "set", "tuple")
_NUMBERS = ("complex", "float", "fraction", "int")
_TIMES = ("date", "datetime", "time", "timedelta")
_SCALARS = (*_NUMBERS, *_TIMES, "bool", "bytes", "json", "multi-host-url", "none", "str", "url", "uuid")
_VALIDATORS = ("function-before", "function-after", "function-wrap", "function-plain")
_OWN_TYPES_MODULES = ("pydantic.networks", "pydantic._internal._generate_schema", "pydantic._internal._validators")
"""The modules whose validators only read pydantic's own types, such as URLs and paths. Its other modules also wrap the
application's validators."""


def values_of(constants: list[object]) -> list[object]:
    return [getattr(constant, "value", constant) for constant in constants]  # an Enum is stored as its value


def members_of(union: Schema) -> Iterator[Schema]:
    choices = union["choices"]
    if isinstance(choices, dict):
        choices = choices.values()
    for choice in choices:
        if isinstance(choice, tuple):  # a schema and its label
            yield choice[0]
        elif isinstance(choice, dict):
            yield choice


def wrapped_by(schema: Schema, definitions: Definitions) -> Schema | None:
    """The schema to which ``schema`` passes its whole value, as a validator or a default does."""
    if schema["type"] == "definition-ref":
        return definitions[schema["schema_ref"]]
    if schema["type"] == "chain":
        steps: list[Schema] = schema["steps"]
        return steps[0]
    if schema["type"] == "call":  # a named tuple
        return schema.get("arguments_schema")
    if schema["type"] == "json":  # its inner schema gets the parsed text
        return None
    for key in _INNER_SCHEMAS:
        if key in schema:
            return schema.get(key)
    return None


def item_schema(container: Schema, position: int) -> Schema | None:
    """The schema of an array's item or of a mapping's value, or `None` if any value is allowed there."""
    items: Schema | list[Schema] | None = None
    for key in ("items_schema", "values_schema", "arguments_schema", "fields"):
        items = items or container.get(key)
    if not items:
        return None
    if isinstance(items, dict):
        return items
    item = items[min(position, len(items) - 1)]
    if "name" in item:  # a field of a named tuple
        return item.get("schema")
    return item


def has_wrong_shape(value: object, schema: Schema) -> bool:
    """Whether ``schema`` never reads ``value``, because one of them is an object or an array and the other is not."""
    kind = schema["type"]
    if not isinstance(value, dict | list):
        return kind in ("dict", *_ARRAYS, *OBJECTS)
    if kind in _SCALARS:
        return True
    if kind == "enum":
        return not runs_validator(schema) and value not in values_of(schema["members"])
    if isinstance(value, dict):
        return kind in ("decimal", *_ARRAYS)
    return kind in ("dict", *OBJECTS)


def allows_none(schema: Schema, definitions: Definitions) -> bool:
    kind = schema["type"]
    if kind in ("nullable", "none", "any"):
        return True
    if kind == "literal":
        return None in values_of(schema["expected"])
    if kind == "enum":
        return None in values_of(schema["members"])
    if kind == "function-plain":  # `PlainValidator` keeps the field's type only in its serializer
        return allows_none(schema.get("serialization", {}).get("schema", {"type": "any"}), definitions)
    if "choices" in schema:
        return any(allows_none(member, definitions) for member in members_of(schema))
    inner = wrapped_by(schema, definitions)
    return inner is not None and allows_none(inner, definitions)


def runs_validator(schema: Schema) -> bool:
    """Whether this part of a type, without its inner parts, passes the value to code that may change or refuse it."""
    if schema["type"] in _VALIDATORS:
        function = schema["function"]["function"]
        if isinstance(function, attrgetter) and schema.get("schema", {}).get("type") == "enum":  # `use_enum_values`
            return False
        return _module_of(function) not in _OWN_TYPES_MODULES
    if schema["type"] == "enum":
        return _module_of(schema["cls"]._missing_) != "enum"
    if callable(schema.get("discriminator")):
        return _module_of(schema["discriminator"]) != "pydantic.types"  # `JsonValue` has one
    if schema.get("custom_init"):
        return True
    if schema["type"] == "model" and schema.get("post_init"):  # pydantic's own hook only sets private attributes
        return _module_of(schema["cls"].model_post_init) != "pydantic._internal._model_construction"
    return bool(schema.get("post_init"))


def may_use_any_key(schema: Schema) -> bool:
    """Whether the value goes to a function before the fields get it, or an error in it is hidden."""
    if schema["type"] in ("function-before", "function-wrap", "function-plain"):
        return runs_validator(schema)
    if schema.get("custom_init") or callable(schema.get("discriminator")):
        return True
    return schema.get("on_error") in ("omit", "default")


def runs_serializer(schema: Schema) -> bool:
    """Whether the application's own code writes this part of a type."""
    serializer = schema.get("serialization", {}).get("function")
    return serializer is not None and not _module_of(serializer).startswith("pydantic.")


def _module_of(function: object) -> str:
    if isinstance(function, partial):
        return _module_of(function.func)
    return getattr(function, "__module__", None) or ""


def children_of(schema: Schema) -> Iterator[Schema]:
    """The schemas directly in ``schema``. They stand alone, in lists, or in dicts by the names of fields."""
    pending = [child for key, child in schema.items() if key not in _NO_SCHEMAS]
    while pending:
        child = pending.pop()
        if isinstance(child, list | tuple):
            pending.extend(child)
        elif isinstance(child, dict) and isinstance(child.get("type"), str):
            yield child
        elif isinstance(child, dict):
            pending.extend(child.values())
    if "schema" in schema.get("serialization", ()):  # `SkipValidation` keeps the field's type only there
        yield schema["serialization"]["schema"]


def parts_of(schema: Schema, definitions: Definitions) -> Iterator[Schema]:
    """``schema`` and each schema in it, once. Types can be nested more deeply than Python's recursion limit."""
    visited = set()
    pending = [schema]
    while pending:
        part = pending.pop()
        if id(part) in visited:
            continue
        visited.add(id(part))
        yield part
        pending.extend(children_of(part))
        if part["type"] == "definition-ref":
            pending.append(definitions[part["schema_ref"]])


def standalone(part: Schema, definitions: Definitions) -> Schema:
    """``part`` with the definitions that it refers to. Each part of a large type would otherwise compile them all."""
    references = {inner["schema_ref"] for inner in parts_of(part, definitions) if inner["type"] == "definition-ref"}
    return {"type": "definitions", "schema": part, "definitions": [definitions[name] for name in references]}


def pydantic_core() -> Any:
    """Returns the module ``pydantic_core`` without importing it. A program that has pydantic's types has loaded it."""
    return sys.modules["pydantic_core"]
