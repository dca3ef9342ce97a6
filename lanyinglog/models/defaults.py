"""Recognizes a field's default in a payload, without calling a validator or a serializer of the application.

pydantic validates a stored value, and does not validate a default. So a default that was published can come back
changed if its field reads it from the payload, and comes back equal if the field gets the default itself.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple

from lanyinglog.models.documents import ABSENT, write
from lanyinglog.models.schemas import (
    Definitions,
    Schema,
    allows_none,
    parts_of,
    pydantic_core,
    runs_serializer,
    runs_validator,
    standalone,
)

_CONSTANT_FACTORIES = (bool, bytes, dict, float, frozenset, int, list, set, str, tuple)


class _Written(NamedTuple):
    as_python: object
    """The default as Python objects, which show which arrays are sets."""
    as_json: object
    survives_validation: bool

    def equals(self, stored: object) -> bool:
        return _is_same(stored, self.as_json, self.as_python)


class Default:
    """The default of the field ``schema``, in a model with the settings ``config``."""

    def __init__(self, schema: Schema, config: Schema, definitions: Definitions) -> None:
        self._schema = schema
        self._config = config
        self._definitions = definitions
        self._factory = schema.get("default_factory")
        self._is_constant = self._factory is None or self._factory in _CONSTANT_FACTORIES

    @property
    def is_known(self) -> bool:
        """Whether `is_stored_as` recognizes every published default that validation would change."""
        return self._written is not None

    def is_stored_as(self, stored: object) -> bool:
        """Whether the field should get its default for ``stored``."""
        if stored is None and self._is_null_for_default:
            return True
        if self._written is None or not self._written.equals(stored):
            return False
        if self._is_constant:
            return True
        if self._written.survives_validation:
            return False
        current = self._write_sample()  # the factory's result may have changed since, as the date does
        return current is not None and current.equals(stored)

    def is_read_from(self, stored: object) -> bool:
        """Whether validation turns ``stored`` into the default itself, so that the field can just as well read it."""
        return self._written is not None and self._written.survives_validation and self._written.equals(stored)

    def is_made_now(self, stored: object) -> bool:
        """Whether the factory gives ``stored`` at present. It is asked twice, so that a counter never matches."""
        if not self.is_known:
            return False
        samples = (self._write_sample() for _ in range(2))
        return all(sample is not None and sample.equals(stored) for sample in samples)

    def field_refuses(self, value: object) -> bool:
        """Whether ``value`` can't replace the default. False also if only the application's validator could tell."""
        if self._validator is None:
            return False
        with suppress(Exception):  # the factory of a nested field may fail in any way
            self._validator.validate_json(write(value))
            return False
        return True

    @cached_property
    def _validator(self) -> Any:
        """A validator of the field's type without its `after` validators, or `None` if any other validator remains."""
        schema = self._schema["schema"]
        while schema["type"] == "function-after" and runs_validator(schema):
            schema = schema["schema"]
        if any(map(runs_validator, parts_of(schema, self._definitions))):
            return None
        return pydantic_core().SchemaValidator(standalone(schema, self._definitions), self._config)

    @cached_property
    def _serializer(self) -> Any:
        return pydantic_core().SchemaSerializer(standalone(self._schema["schema"], self._definitions), self._config)

    @cached_property
    def _is_null_for_default(self) -> bool:
        """Whether a stored null stands for the default, because the field allows no `None` and has no serializer. Go
        writes null for an empty list.
        """
        return not self._has_serializer and not allows_none(self._schema, self._definitions)

    @cached_property
    def _has_serializer(self) -> bool:
        return any(map(runs_serializer, parts_of(self._schema, self._definitions)))

    @cached_property
    def _has_validator(self) -> bool:
        return any(map(runs_validator, parts_of(self._schema, self._definitions)))

    @cached_property
    def _written(self) -> _Written | None:
        """The default as it is published, or `None` if only the application's code knows that."""
        if self._has_serializer or self._schema.get("default_factory_takes_data"):
            return None
        is_validated = self._schema.get("validate_default", self._config.get("validate_default"))
        if self._has_validator and (is_validated or not self._is_constant):
            return None
        return self._write_sample()

    def _write_sample(self) -> _Written | None:
        """Returns the default, or one result of its factory, as it is written, or `None` if that fails.

        One result of a factory shows whether it gives what the field's type reads.
        """
        with suppress(Exception):  # a factory may need the publisher's environment, and a default may be any object
            if self._factory is None:
                return self._write(self._schema["default"])
            return self._write(self._factory())
        return None

    def _write(self, default: object) -> _Written:
        as_python = self._serializer.to_python(default, by_alias=True, round_trip=True, warnings=False)
        as_json = self._serializer.to_python(default, mode="json", by_alias=True, round_trip=True, warnings=False)
        survives_validation = False
        if not self._has_validator:
            with suppress(ValueError):  # a default need not be valid
                validated = self._validator.validate_json(json.dumps(as_json))
                survives_validation = repr(validated) == repr(default)  # 1 equals True, and a str equals a StrEnum
        return _Written(as_python, as_json, survives_validation)


def _is_same(stored: Any, as_json: Any, as_python: Any) -> bool:
    if isinstance(as_json, dict | list) and (type(stored) is not type(as_json) or len(stored) != len(as_json)):
        return False
    if isinstance(as_python, set | frozenset):  # each process has its own order
        return sorted(map(repr, stored)) == sorted(map(repr, as_json))
    if isinstance(as_python, dict) and isinstance(as_json, dict):
        items = [stored.get(key, ABSENT) for key in as_json]
        return all(map(_is_same, items, as_json.values(), as_python.values()))
    if isinstance(as_python, list | tuple) and isinstance(as_json, list):
        return all(map(_is_same, stored, as_json, as_python))
    return stored == as_json and isinstance(stored, bool) == isinstance(as_json, bool)
