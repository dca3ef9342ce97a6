"""Collects from a type's core schema the keys under which pydantic writes and reads each field."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from lanyinglog.format.model_choice import position_for, position_validator
from lanyinglog.format.model_defaults import Default
from lanyinglog.format.model_schemas import NO_SCHEMAS, OBJECTS, Schema, may_write_null

KeyPath = tuple[str | int, ...]


class AliasedField(NamedTuple):
    name: str
    written: str
    read: list[KeyPath]
    schema: Schema
    is_required: bool
    is_set_by_class: bool
    """Whether it is a dataclass's field with ``init=False``."""
    is_excluded: bool
    shares_written_key: bool
    """Whether another field is written under the same key, so that the value there may be that field's."""
    default: Default | None


class AliasMap:
    """The aliases of one type, and of all types in it."""

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.definitions: dict[str, Schema] = {}
        self.fields: dict[int, list[AliasedField]] = {}
        """By the id of an object's schema."""
        self.extra_behaviors: dict[int, str] = {}
        """What each object does with an unknown key: "ignore", "allow" or "forbid"."""
        self._position_validators: dict[int, Any] = {}
        self._writes_null: dict[int, bool] = {}
        self._unread_keys: set[bytes] = set()
        self._alias_keys: set[bytes] = set()
        self._collect(schema, {})

    def may_be_used_in(self, payload: bytes) -> bool:
        """A quick test that saves the walk."""
        return any(key in payload for key in self._alias_keys)

    def may_have_unread_keys(self, payload: bytes) -> bool:
        """Whether a field may be under a key that pydantic does not read. Also this test saves the walk."""
        return any(key in payload for key in self._unread_keys)

    def means_absent(self, stored: object, field: AliasedField) -> bool:
        """Whether ``stored`` is a null that stands for the default, as Go writes one for an empty list."""
        if stored is not None or field.schema["type"] != "default":
            return False
        key = id(field.schema)
        if key not in self._writes_null:
            self._writes_null[key] = may_write_null(field.schema, self.definitions)
        return not self._writes_null[key]

    def selected_position(self, union: Schema, value: object) -> int | None:
        """The position of the member that pydantic selects for ``value``, or `None` if it refuses the value."""
        if id(union) not in self._position_validators:
            built = None
            with suppress(Exception):  # a type's own schema may not build as a copy, which must not fail the read
                built = position_validator(union, self.definitions)
            self._position_validators[id(union)] = built  # only now, because another thread may read it
        validator = self._position_validators[id(union)]
        if validator is None:
            return None
        return position_for(value, validator)

    def _collect(self, part: object, config: Schema) -> None:
        if isinstance(part, list | tuple):
            for child in part:
                self._collect(child, config)
        elif isinstance(part, dict) and isinstance(part.get("type"), str):
            self._collect_schema(part, part.get("config", config))
        elif isinstance(part, dict):
            self._collect(list(part.values()), config)

    def _collect_schema(self, schema: Schema, config: Schema) -> None:
        if "ref" in schema:
            self.definitions[schema["ref"]] = schema
        if schema["type"] in OBJECTS:
            fields = self.fields[id(schema)] = list(_fields_of(schema, config, self.definitions))
            extra_behavior = schema.get("extra_behavior") or config.get("extra_fields_behavior")
            self.extra_behaviors[id(schema)] = extra_behavior or "ignore"
            unread = [key for field in fields for key in (field.written, field.name) if (key,) not in field.read]
            for key in unread:
                self._unread_keys |= _search_terms(key)
                self._unread_keys.add(f'"{key}\\'.encode())  # in JSON that is embedded as text
            for field in fields:
                for path in {*field.read, (field.written,)} - {(field.name,)}:
                    self._alias_keys |= _search_terms(str(path[0]))
        self._collect([child for key, child in schema.items() if key not in NO_SCHEMAS], config)


def _search_terms(key: str) -> set[bytes]:
    """JSON that has ``key`` contains one of these: the key itself, or the escape of one of its characters."""
    terms = {json.dumps(key, ensure_ascii=False).encode()}
    for character in re.findall(r"[^A-Za-z0-9_-]", key):
        first_unit = character.encode("utf-16-be")[:2].hex()
        terms |= {f"\\u{first_unit}".encode(), f"\\u{first_unit.upper()}".encode()}
    if len(terms) > 1:
        terms.add(b"\\u0022")  # a quote in JSON that is embedded as text
    if "/" in key:
        terms.add(b"\\/")
    return terms


def _fields_of(schema: Schema, config: Schema, definitions: dict[str, Schema]) -> Iterator[AliasedField]:
    fields = schema["fields"]
    if isinstance(fields, list):
        fields = {field["name"]: field for field in fields}
    written_keys = {name: field.get("serialization_alias") or name for name, field in fields.items()}
    writers: defaultdict[str, set[str]] = defaultdict(set)
    for name, field in fields.items():
        if not field.get("serialization_exclude"):
            writers[written_keys[name]].add(name)
    for name, field in fields.items():
        read = []
        if config.get("validate_by_alias", True):
            read = _paths_of(field.get("validation_alias"))
        if not read or config.get("validate_by_name") or config.get("populate_by_name"):
            read.append((name,))
        written = written_keys[name]
        default = None
        if field["schema"].keys() & {"default", "default_factory"}:  # with `OnErrorOmit`, a "default" has neither
            default = Default(name, field["schema"], config, definitions)
        yield AliasedField(
            name,
            written,
            read,
            field["schema"],
            is_required=_is_required(field, schema),
            is_set_by_class=field.get("init") is False,
            is_excluded=bool(field.get("serialization_exclude")),
            shares_written_key=bool(writers[written] - {name}),
            default=default,
        )


def _is_required(field: Schema, owner: Schema) -> bool:
    if field["schema"]["type"] == "default":
        return False
    return bool(field.get("required", owner.get("total", True)))  # only a `TypedDict` has these


def _paths_of(alias: Any) -> list[KeyPath]:
    if alias is None:
        return []
    if isinstance(alias, str):
        return [(alias,)]
    if isinstance(alias[0], list):
        return [tuple(path) for path in alias]
    return [tuple(alias)]
