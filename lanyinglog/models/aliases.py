"""Collects from a type's core schema the keys under which each field is written and read, and finds them in JSON."""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from types import MemberDescriptorType
from typing import Any

from lanyinglog.models.defaults import Default
from lanyinglog.models.documents import ABSENT, KeyPath, value_at
from lanyinglog.models.schemas import OBJECTS, Definitions, Schema, children_of, parts_of


@dataclass(frozen=True, slots=True, eq=False)
class AliasedField:
    owner: type
    name: str
    schema: Schema
    written: str
    """The key that pydantic writes."""
    read: list[KeyPath]
    """Where the reading library looks for the field."""
    unread_keys: list[str]
    """The other keys under which a payload can have it."""
    is_required: bool
    default: Default | None
    has_unusable_default: bool = False
    """Whether the reading library takes the result of pydantic's `Field` for the default itself."""

    def is_missing_in(self, stored: dict[str, Any]) -> bool:
        """Whether the field is required, and finds no value where it is read."""
        return self.is_required and all(value_at(stored, path) is ABSENT for path in self.read)


@dataclass(frozen=True)
class ObjectKeys:
    """The keys of one model, dataclass or `TypedDict`."""

    fields: list[AliasedField]
    computed: set[str]
    extra: str
    """What happens to an unknown key: "ignore", "allow" or "forbid"."""

    @cached_property
    def read(self) -> set[str | int]:
        return {path[0] for field in self.fields for path in field.read}

    @cached_property
    def _written(self) -> set[str]:
        return {key for field in self.fields for key in (field.written, *field.unread_keys)} | self.computed

    def sources_in(self, stored: dict[str, Any]) -> dict[AliasedField, KeyPath]:
        """Where ``stored`` has each field. A key that is read comes first, unless the object has the written form."""
        sources: dict[AliasedField, KeyPath] = {}
        for field in self.fields:
            for path in field.read:
                if value_at(stored, path) is not ABSENT:
                    sources.setdefault(field, path)
        written: dict[AliasedField, KeyPath] = {}
        for field in self.fields:
            if field.written in stored and (field.written in field.unread_keys or (field.written,) in field.read):
                written[field] = (field.written,)
        if set(sources.values()) < set(written.values()):  # one field may be written under the key that another reads
            sources = written
        taken = {source[0] for source in sources.values()}
        for field in self.fields:
            for key in field.unread_keys:
                if field not in sources and key in stored and key not in taken:
                    sources[field] = (key,)
                    taken.add(key)
        return sources

    def is_read_by_another(self, field: AliasedField, stored_key: str) -> bool:
        """Whether another field reads ``stored_key``, or a key that ``field`` reads."""
        others = {path for other in self.fields if other is not field for path in other.read}
        return not others.isdisjoint([(stored_key,), *field.read])

    def is_foreign(self, stored: dict[str, Any]) -> bool:
        """Whether ``stored`` has a key that a publish of this type does not write."""
        return not self._written.issuperset(stored)

    def unknown_in(self, stored: dict[str, Any], sources: dict[AliasedField, KeyPath]) -> set[str]:
        return stored.keys() - {source[0] for source in sources.values()} - self.computed


class AliasMap:
    """The keys of one type, and of all types in it, as pydantic reads them."""

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.definitions: Definitions = {}
        self._objects: dict[int, ObjectKeys] = {}
        self._search_terms: defaultdict[bytes, set[AliasedField]] = defaultdict(set)
        self._has_part: dict[tuple[int, object], bool] = {}
        self._collect()

    def keys_of(self, schema: Schema) -> ObjectKeys:
        return self._objects[id(schema)]

    def may_have_unread_keys(self, payload: bytes) -> bool:
        """Whether ``payload`` may have a field under a key that is not read.

        This quick test saves parsing the payload.
        """
        return any(term in payload for term in self._search_terms)

    def fields_named_in(self, payload: bytes) -> set[AliasedField]:
        """The fields that ``payload`` may have under a key that is not read."""
        return {field for term, fields in self._search_terms.items() if term in payload for field in fields}

    def has_unread_keys(self, schema: Schema) -> bool:
        return self.has_part(schema, self._is_object_with_unread_keys)

    def has_part(self, schema: Schema, test: Callable[[Schema], bool]) -> bool:
        """Whether ``test`` holds for ``schema`` or for a schema in it."""
        key = id(schema), test
        if key not in self._has_part:
            self._has_part[key] = any(map(test, parts_of(schema, self.definitions)))
        return self._has_part[key]

    def _is_object_with_unread_keys(self, schema: Schema) -> bool:
        keys = self._objects.get(id(schema))
        return keys is not None and any(field.unread_keys for field in keys.fields)

    def _collect(self) -> None:
        """Collects the definitions, and the keys of all objects in the schema. Each part is visited with the schema of
        its class, which has the settings.
        """
        pending: list[tuple[Schema, Schema]] = [(self.schema, {})]
        while pending:
            schema, owner = pending.pop()
            if "ref" in schema:
                self.definitions[schema["ref"]] = schema
            if schema["type"] in ("model", "dataclass", "typed-dict"):
                owner = schema
            if schema["type"] in OBJECTS:
                self._add_object(schema, owner)
            pending += [(child, owner) for child in children_of(schema)]

    def _add_object(self, schema: Schema, owner: Schema) -> None:
        keys = self._objects[id(schema)] = self._keys_of(schema, owner)
        for field in keys.fields:
            for key in field.unread_keys:
                for term in _search_terms(key):
                    self._search_terms[term].add(field)

    def _keys_of(self, schema: Schema, owner: Schema) -> ObjectKeys:
        computed = {field.get("alias") or field["property_name"] for field in schema.get("computed_fields", ())}
        extra = schema.get("extra_behavior") or owner.get("config", {}).get("extra_fields_behavior")
        return ObjectKeys(list(_fields_of(schema, owner, self.definitions)), computed, extra or "ignore")


class MsgspecAliasMap(AliasMap):
    """The keys of a pydantic dataclass as msgspec reads them, which is by the names of the fields."""

    def _keys_of(self, schema: Schema, owner: Schema) -> ObjectKeys:
        keys = super()._keys_of(schema, owner)
        if owner.get("type") == "model":  # msgspec leaves a model to pydantic
            return keys
        fields = [_read_by_name(field, keys) for field in keys.fields]
        return ObjectKeys(fields, keys.computed, "ignore")


def is_field_info(value: object) -> bool:
    """Whether ``value`` is the result of pydantic's `Field`."""
    return type(value).__name__ == "FieldInfo"


def _read_by_name(field: AliasedField, keys: ObjectKeys) -> AliasedField:
    written_by_others = {other.written for other in keys.fields if other is not field}
    aliases = [str(path[0]) for path in field.read if len(path) == 1 and path[0] not in written_by_others]
    return replace(
        field,
        read=[(field.name,)],
        unread_keys=[key for key in (*field.unread_keys, *aliases) if key != field.name],
        has_unusable_default=has_unusable_default(field.owner, field.name),
    )


def has_unusable_default(dataclass: Any, name: str) -> bool:
    """Whether msgspec gives a field without a value the result of pydantic's `Field`, and not the default in it."""
    default = getattr(dataclass, name, None)
    if isinstance(default, MemberDescriptorType):  # a slot
        default = dataclass.__dataclass_fields__[name].default
    return is_field_info(default)


def _fields_of(schema: Schema, owner: Schema, definitions: Definitions) -> Iterator[AliasedField]:
    config = owner.get("config", {})
    fields = schema["fields"]
    if isinstance(fields, list):
        fields = {field["name"]: field for field in fields}
    written_keys = {name: field.get("serialization_alias") or name for name, field in fields.items()}
    published = {name for name, field in fields.items() if not field.get("serialization_exclude")}
    writers = Counter(written_keys[name] for name in published)
    for name, field in fields.items():
        written = written_keys[name]
        stored_under = []
        if name in published and writers[written] == 1:
            stored_under.append(written)
        if name in published and schema["type"] == "dataclass-args" and name not in writers:
            stored_under.append(name)  # msgspec writes a dataclass by its names
        read = _read_paths(name, field, config)
        default = None
        if field["schema"].keys() & {"default", "default_factory"}:  # with `OnErrorOmit`, a "default" has neither
            default = Default(field["schema"], config, definitions)
        yield AliasedField(
            owner=owner.get("cls", dict),
            name=name,
            schema=field["schema"],
            written=written,
            read=read,
            unread_keys=[key for key in stored_under if (key,) not in read],
            is_required=_is_required(field, schema),
            default=default,
        )


def _read_paths(name: str, field: Schema, config: Schema) -> list[KeyPath]:
    paths = []
    if config.get("validate_by_alias", True):
        paths = alias_paths(field.get("validation_alias"))
    if not paths or config.get("validate_by_name") or config.get("populate_by_name"):
        paths.append((name,))
    return paths


def alias_paths(alias: Any) -> list[KeyPath]:
    """Returns the paths of a validation alias or a discriminator, which is a key, a path, or a list of paths."""
    if alias is None:
        return []
    if isinstance(alias, str):
        return [(alias,)]
    if isinstance(alias[0], list):
        return [tuple(path) for path in alias]
    return [tuple(alias)]


def _is_required(field: Schema, fields: Schema) -> bool:
    if field["schema"]["type"] == "default" or field.get("init") is False:
        return False
    return bool(field.get("required", fields.get("total", True)))  # only a `TypedDict` has these


def _search_terms(key: str) -> set[bytes]:
    """Returns byte strings of which any JSON that has ``key`` contains one: the key itself, or the escape of one of its
    characters.
    """
    terms = {json.dumps(key, ensure_ascii=False).encode()}
    for character in re.findall(r"[^A-Za-z0-9_-]", key):
        first_unit = character.encode("utf-16-be")[:2].hex()
        terms |= {f"\\u{first_unit}".encode(), f"\\u{first_unit.upper()}".encode()}
    if len(terms) > 1:
        terms.add(b"\\u0022")  # a quote in JSON that is embedded as text
    if "/" in key:
        terms.add(b"\\/")
    terms.add(f'"{key}\\'.encode())  # in JSON that is embedded as text
    return terms
