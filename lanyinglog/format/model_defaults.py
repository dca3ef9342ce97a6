"""Recognizes a field's default in a payload.

pydantic validates a stored value. It validates a default only under `validate_default`, and then in its raw form. Where
validation would change a stored default, its key is therefore not renamed, so that the field gets the default itself.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from functools import cached_property, partial
from typing import Any

from lanyinglog.format.model_schemas import (
    Schema,
    definitions_used_by,
    field_writer,
    has_function,
    has_serializer,
    validator_of,
)
from lanyinglog.format.models import MASK, to_builtins

ABSENT = object()
_EMPTY_DEFAULTS: dict[str, object] = {"nullable": None, "list": [], "dict": {}}
"""By the type of a schema, the default that validation passes to none of its inner schemas."""
_ID_TYPES = ("int", "str", "uuid")
"""A factory of these usually gives an id, and may have state."""


class Default:
    """The default of one field, in a model with the settings ``config``."""

    def __init__(self, name: str, field: Schema, config: Schema, definitions: dict[str, Schema]) -> None:
        self._name = name
        self._field = field
        self._config = config
        self._definitions = definitions
        self._has_serializer = has_serializer(field) or has_serializer(field["schema"])
        self._is_validated = bool(field.get("validate_default", config.get("validate_default")))

    @cached_property
    def may_be_changed(self) -> bool:
        """Whether validation may convert or refuse the default's written form."""
        if self._is_validated and "default" in self._field and self._validated_default_survives():
            return False  # validation keeps the stored value, while the default might be filled in anew
        if self._has_serializer:
            return True
        if self._is_empty():
            return "min_length" in self._field["schema"]
        if has_function(self._field, self._definitions):
            return True
        if self._is_generated_id():
            return False
        default = _constant_default(self._field)
        return default is not ABSENT and not self._survives_validation(default)

    def is_written_as(self, stored: object) -> bool:
        default = _constant_default(self._field)
        if default is ABSENT:
            return False
        if "default_factory" in self._field or self._is_validated:  # the result may change, as with the date
            written = self._as_published(default)
        else:
            written = self._written_constant
        if _is_same_json(stored, written):
            return True
        if isinstance(default, set | frozenset) and _has_same_items(stored, written):  # each process has its own order
            return True
        if self._has_serializer and written is not ABSENT:
            return False
        return _is_written_plainly(stored, default)

    def _is_empty(self) -> bool:
        empty = _EMPTY_DEFAULTS.get(self._field["schema"]["type"], ABSENT)
        if "default" not in self._field:
            return self._field["default_factory"] is type(empty)
        default = self._field["default"]
        return type(default) is type(empty) and not default

    def _is_generated_id(self) -> bool:
        """Whether a factory may give an id, which no constraint or setting could refuse or convert."""
        inner = self._field["schema"]
        if "default_factory" not in self._field or inner["type"] not in _ID_TYPES:
            return False
        has_constraints = not inner.keys() <= {"type", "metadata"}
        has_settings = inner["type"] == "str" and any(name.startswith("str_") for name in self._config)
        return not has_constraints and not has_settings

    def _validated_default_survives(self) -> bool:
        with suppress(Exception):  # the validator may need the other fields
            return self._survives_validation(self._as_in_model(self._field["default"]))
        return False

    def _survives_validation(self, default: object) -> bool:
        with suppress(Exception):  # the default need not be valid, writable or comparable
            validated = self._validator.validate_json(json.dumps(self._writer(deepcopy(default))))
            if type(default) is int and type(validated) is float:  # as in `price: float = 0`
                return bool(validated == default)
            return type(validated) is type(default) and bool(validated == default)
        return False

    def _as_in_model(self, default: object) -> object:
        value = deepcopy(default)  # a validator or a serializer may change its argument
        if self._is_validated:
            return self._validator.validate_python(value)
        return value

    def _as_published(self, default: object) -> object:
        with suppress(Exception):  # a validator or a serializer may need its model
            return self._writer(self._as_in_model(default))
        return ABSENT

    @cached_property
    def _validator(self) -> Any:
        return validator_of(self._field["schema"], self._used_definitions, self._config)

    @cached_property
    def _written_constant(self) -> object:
        return self._as_published(self._field["default"])

    @cached_property
    def _writer(self) -> Callable[[object], object]:
        return field_writer(self._field, self._used_definitions, self._config, self._name)

    @cached_property
    def _used_definitions(self) -> dict[str, Schema]:
        return definitions_used_by(self._field, self._definitions)


def _constant_default(schema: Schema) -> object:
    """What pydantic gives an absent field, or `ABSENT` if its factory fails or varies in more than secrets."""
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
    return _is_written_plainly(value, _constant_default(schema))


def _is_written_plainly(value: object, default: object) -> bool:
    # The model's own spelling of bytes and durations depends on its settings, so both libraries' are tried.
    for write in (partial(to_builtins, is_published=False), sys.modules["pydantic_core"].to_jsonable_python):
        with suppress(TypeError, ValueError):  # it has no default, or this library can't write it
            written = json.loads(json.dumps(write(default)))
            if _is_same_json(written, value):
                return True
    return False


def _is_same_json(first: object, second: object) -> bool:
    """Python takes `True` for 1."""
    return first == second and isinstance(first, bool) == isinstance(second, bool)


def _has_same_items(first: object, second: object) -> bool:
    if not isinstance(first, list) or not isinstance(second, list):
        return False
    return sorted(map(repr, first)) == sorted(map(repr, second))
