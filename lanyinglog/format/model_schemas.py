"""Answers questions about a part of pydantic's core schema, which describes how a type is read and written."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

Schema = dict[str, Any]
SCALARS: dict[str, tuple[type, ...]] = {"bool": (bool,), "float": (int, float), "int": (int,), "str": (str,)}
OBJECTS = ("model-fields", "dataclass-args", "typed-dict")
INNER_SCHEMAS = ("schema", "json_schema", "lax_schema", "arguments_schema")
NO_SCHEMAS = ("default", "metadata", "serialization", "config", "expected", "members", "custom_error_context")
"""The keys of a schema whose values describe no part of the type."""
_ARRAYS = ("deque", "frozenset", "list", "set", "tuple")
_NUMBERS = ("complex", "fraction")
_TIMES = ("date", "datetime", "time", "timedelta")
_WITHOUT_PARTS = (*SCALARS, *_NUMBERS, *_TIMES, "bytes", "multi-host-url", "none", "url", "uuid")
_PYDANTIC_VALIDATORS = ("pydantic.networks", "pydantic._internal._validators")
"""The modules that read types such as URLs and IP addresses."""
_VALIDATORS = ("function-before", "function-after", "function-wrap", "function-plain")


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


def is_tag(field: Schema) -> bool:
    """Whether a field is a `Literal` or a union of them, without a validator that could accept other values."""
    while field["type"] in ("default", "nullable", "function-after"):
        field = field["schema"]
    if field["type"] == "union":
        return all(map(is_tag, members_of(field)))
    return bool(field["type"] == "literal")


def has_wrong_shape(value: object, schema: Schema) -> bool:
    """Whether ``schema`` never reads ``value``, because one of them is an object or an array and the other is not."""
    kind = schema["type"]
    if value is None:  # it may stand for a default
        return False
    if not isinstance(value, dict | list):
        return kind in OBJECTS
    if kind in _WITHOUT_PARTS:
        return True
    if kind == "literal":
        return value not in values_of(schema["expected"])
    if kind == "enum":
        return not _has_own_lookup(schema) and value not in values_of(schema["members"])
    if isinstance(value, dict):
        return kind in ("decimal", *_ARRAYS)
    return kind in ("dict", *OBJECTS)


def _has_own_lookup(enum: Schema) -> bool:
    return _module_of(enum["cls"]._missing_) != "enum"


def runs_validator(schema: Schema) -> bool:
    """Whether this part of a type, without its inner parts, passes the value to a function that may refuse it.

    Some functions of pydantic count too, such as that for a `Path`, because its modules also wrap the application's.
    """
    if schema["type"] in _VALIDATORS:
        return _module_of(schema["function"]["function"]) not in _PYDANTIC_VALIDATORS
    if schema["type"] == "enum":
        return _has_own_lookup(schema)
    if schema.get("custom_init"):
        return True
    if schema["type"] == "model" and schema.get("post_init"):  # pydantic's own hook only sets private attributes
        return _module_of(schema["cls"].model_post_init) != "pydantic._internal._model_construction"
    return bool(schema.get("post_init"))


def may_repair_input(schema: Schema) -> bool:
    """Whether pydantic may accept a value that the inner schema refuses."""
    if schema["type"] in ("function-before", "function-wrap"):
        return _module_of(schema["function"]["function"]) != "pydantic.networks"  # that one only wraps a parsed URL
    if schema.get("custom_init"):
        return True
    return schema.get("on_error") in ("omit", "default")


def _module_of(function: object) -> str | None:
    return getattr(function, "__module__", None)


def functions_with_own_keys(schema: Schema) -> set[int]:
    """The ids of the functions that may read or write keys of an object that belong to no field."""
    functions = []
    if schema["type"] in ("function-before", "function-wrap"):
        functions.append(schema["function"]["function"])
    if schema.get("custom_init"):
        functions.append(schema["cls"].__init__)
    if has_serializer(schema):
        functions.append(schema["serialization"]["function"])
    return {id(getattr(function, "__func__", function)) for function in functions}  # each subclass binds a method anew


def computed_keys(schema: Schema) -> set[str]:
    """The keys that an object's computed fields have in pydantic's own output."""
    keys = set()
    for field in schema.get("computed_fields", ()):
        keys.add(field.get("alias") or field["property_name"])
    return keys


def parts_of(schema: Schema, definitions: dict[str, Schema]) -> Iterator[Schema]:
    """``schema`` and each schema in it, once. A chain of references can be longer than Python's recursion limit."""
    visited = set()
    pending: list[object] = [schema]
    while pending:
        part = pending.pop()
        if id(part) in visited:
            continue
        visited.add(id(part))
        if isinstance(part, list | tuple):
            pending.extend(part)
        elif not isinstance(part, dict):
            continue
        elif not isinstance(part.get("type"), str):  # fields by their names
            pending.extend(part.values())
        else:
            yield part
            pending.extend(child for key, child in part.items() if key not in NO_SCHEMAS)
            if part["type"] == "definition-ref":
                pending.append(definitions[part["schema_ref"]])


def definitions_used_by(schema: Schema, definitions: dict[str, Schema]) -> dict[str, Schema]:
    """A large type has many parts, and each would otherwise compile all of its models."""
    references = [part["schema_ref"] for part in parts_of(schema, definitions) if part["type"] == "definition-ref"]
    return {reference: definitions[reference] for reference in references}


def has_function(schema: Schema, definitions: dict[str, Schema]) -> bool:
    """Whether a type has a validator or a serializer, at any depth."""
    for part in parts_of(schema, definitions):
        if part["type"] in _VALIDATORS or runs_validator(part) or has_serializer(part):
            return True
    return False


def has_serializer(schema: Schema) -> bool:
    return "function" in schema.get("serialization", ())


def validator_of(part: Schema, definitions: dict[str, Schema], config: Schema | None = None) -> Any:
    return sys.modules["pydantic_core"].SchemaValidator(_with_definitions(part, definitions), config)


def field_writer(
    schema: Schema, definitions: dict[str, Schema], config: Schema | None = None, name: str = "field"
) -> Callable[[object], object]:
    """Writes as a publish does. pydantic calls a `field_serializer` only for a field of an object."""
    core = sys.modules["pydantic_core"]
    owner = core.core_schema.typed_dict_schema({name: core.core_schema.typed_dict_field(schema)}, config=config)
    serializer = core.SchemaSerializer(_with_definitions(owner, definitions), config)

    def write(value: object) -> object:
        return serializer.to_python({name: value}, mode="json", by_alias=True, round_trip=True, warnings=False)[name]

    return write


def _with_definitions(part: Schema, definitions: dict[str, Schema]) -> Schema:
    """A part only refers to a type that is recursive, or is used twice."""
    return {"type": "definitions", "schema": part, "definitions": list(definitions.values())}


def may_write_null(schema: Schema, definitions: dict[str, Schema]) -> bool:
    """Whether the type allows None, or has a validator and a serializer that store another value as null."""
    if _allows_none(schema, definitions):
        return True
    with suppress(Exception):  # a validator that does not expect null may fail in any way
        value = validator_of(schema, definitions).validate_json("null")
        return field_writer(schema, definitions)(value) is None
    return False


def _allows_none(schema: Schema, definitions: dict[str, Schema]) -> bool:
    kind = schema["type"]
    if kind == "definition-ref":
        return _allows_none(definitions[schema["schema_ref"]], definitions)
    if kind in ("nullable", "none", "any"):
        return True
    if kind == "json":  # its None is stored as the text "null"
        return False
    if kind == "chain":
        return _allows_none(schema["steps"][0], definitions)
    if kind == "literal":
        return None in values_of(schema["expected"])
    if kind == "enum":
        return None in values_of(schema["members"])
    if kind == "function-plain":  # `PlainValidator` keeps the field's type only in its serializer
        schema = schema.get("serialization", {})
    if "choices" in schema:
        return any(_allows_none(member, definitions) for member in members_of(schema))
    wrapped = [schema[key] for key in INNER_SCHEMAS if isinstance(schema.get(key), dict)]
    return any(_allows_none(inner, definitions) for inner in wrapped)


def has_validator(part: object) -> bool:
    """Whether pydantic would pass stored values to a function that msgspec does not call."""
    if isinstance(part, list | tuple):
        return any(map(has_validator, part))
    if not isinstance(part, dict):
        return False
    kind = part.get("type")
    if not isinstance(kind, str):  # fields by their names
        return any(map(has_validator, part.values()))
    if kind == "model":  # only pydantic reads it
        return False
    if kind in _VALIDATORS:
        return True
    if kind == "json-or-python":  # pydantic has validators of its own for Python objects, as in a `Sequence`
        return has_validator(part["json_schema"])
    return has_validator([child for key, child in part.items() if key not in NO_SCHEMAS])


def has_two_forms(part: object) -> bool:
    """Whether a schema has a field that both libraries accept, and read differently: `bytes` as base64 or as text,
    `Json` as a value or as text, and `SkipValidation` with or without its type. A payload does not show its form."""
    if isinstance(part, list | tuple):
        return any(map(has_two_forms, part))
    if not isinstance(part, dict):
        return False
    kind = part.get("type")
    if not isinstance(kind, str):  # fields by their names
        return any(map(has_two_forms, part.values()))
    if kind == "model":  # only pydantic reads it
        return False
    if part.get("config", {}).get("ser_json_bytes") == "hex":  # msgspec would take that for base64
        return False
    if kind in ("bytes", "json"):
        return True
    if kind == "any":
        skipped = part.get("serialization", {}).get("schema")  # `SkipValidation` keeps the field's type only there
        return skipped is not None and skipped["type"] not in SCALARS  # JSON has those types itself
    children = [child for key, child in part.items() if key not in NO_SCHEMAS]
    children.append(part.get("serialization"))  # `PlainValidator` keeps the field's type only there
    return has_two_forms(children)
