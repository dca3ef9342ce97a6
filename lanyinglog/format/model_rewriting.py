"""Rewrites the JSON of a nested pydantic dataclass for the library that is to read it.

msgspec reads a field only under its name, and pydantic rounds a `Decimal` that is stored as a number.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from lanyinglog.format.model_aliases import AliasedField, AliasMap, KeyPath
from lanyinglog.format.model_renaming import Renamed, Renaming, value_at, with_value
from lanyinglog.format.model_schemas import Schema
from lanyinglog.format.model_unions import MISMATCH, UnionMember

_parse_exactly = msgspec.json.Decoder(float_hook=msgspec.Raw).decode


class AliasedValue(NamedTuple):
    """What the JSON object ``owner`` has for ``field``, at another place than the field's name."""

    owner: dict[str, Any]
    field: AliasedField
    source: KeyPath
    stored: Any


def under_names(aliases: AliasMap, payload: bytes) -> bytes:
    """``payload`` with each field under its name."""
    return _Naming(aliases).rewrite(payload)


def aliased_values(aliases: AliasMap, document: object) -> list[AliasedValue]:
    naming = _Naming(aliases)
    naming.walk(document, aliases.schema)
    return naming.aliased


def with_decimals_as_text(aliases: AliasMap, payload: bytes) -> bytes:
    return _DecimalQuoting(aliases).rewrite(payload)


class _Rewriting(Renaming):
    opaque: tuple[str, ...] = (*Renaming.opaque, "model")  # a model reads its own part of the payload

    def __init__(self, aliases: AliasMap) -> None:
        super().__init__(aliases, takes_names=True)

    def rewrite(self, payload: bytes) -> bytes:
        document = _parse_exactly(payload)
        return msgspec.json.encode(self.walk(document, self.aliases.schema).value)

    def _select(self, value: Any, union: Schema, members: list[UnionMember]) -> UnionMember:
        """pydantic is not asked, because rewriting moves no key to a place where it would look."""
        return min(members, key=lambda member: (member.distance, member.value != value))

    def _fields_in(self, given: dict[str, Any], schema: Schema) -> Iterator[tuple[AliasedField, KeyPath, Renamed]]:
        """Each field that ``given`` has, with its place and its rewritten value."""
        fields = self.aliases.fields[id(schema)]
        sources = self._sources(given, fields, is_dataclass=True)  # msgspec reads a `TypedDict` by names too
        for field in fields:
            if field.name in sources:
                source = sources[field.name]
                yield field, source, self.walk(value_at(given, source), field.schema)


class _Naming(_Rewriting):
    """Every object has the distance 0, because msgspec reads a union only if the members differ in their shapes."""

    def __init__(self, aliases: AliasMap) -> None:
        super().__init__(aliases)
        self.aliased: list[AliasedValue] = []

    def _sources(self, given: dict[str, Any], fields: list[AliasedField], *, is_dataclass: bool) -> dict[str, KeyPath]:
        """A key may be one field's name and another's alias. It is a name if the object has other plain names."""
        sources = super()._sources(given, fields, is_dataclass=is_dataclass)
        by_name: dict[str, KeyPath] = {field.name: (field.name,) for field in fields if field.name in given}
        preferred_keys = {key for field in fields for key in (field.written, field.read[0][0])}
        if by_name.keys() <= preferred_keys:
            return sources
        return by_name | {name: source for name, source in sources.items() if source not in by_name.values()}

    def _object(self, given: dict[str, Any], schema: Schema) -> Renamed:
        unread = dict(given)
        named = {}
        for field, source, renamed in self._fields_in(given, schema):
            unread.pop(str(source[0]), None)  # the key may be the name of another field
            is_aliased = source != (field.name,)
            if is_aliased and self.aliases.means_absent(renamed.value, field):
                continue
            named[field.name] = renamed.value
            if is_aliased:
                self.aliased.append(AliasedValue(given, field, source, value_at(given, source)))
        return Renamed(unread | named, 0)


class _DecimalQuoting(_Rewriting):
    opaque = (*_Rewriting.opaque, "json", "function-before", "function-wrap")  # a validator may expect the number

    def _scalar(self, value: object, kind: str) -> Renamed:
        if not isinstance(value, msgspec.Raw) or kind in ("float", "str"):  # in a union, `str` would take the text
            return super()._scalar(value, kind)
        if kind == "decimal":
            return Renamed(bytes(value).decode(), 0)
        return Renamed(value, MISMATCH)  # so that `int | Decimal` selects the `Decimal`

    def _object(self, given: dict[str, Any], schema: Schema) -> Renamed:
        quoted = given
        unknown = set(given)
        distance = 0
        for _, source, renamed in self._fields_in(given, schema):
            quoted = with_value(quoted, source, renamed.value)
            unknown.discard(str(source[0]))
            distance += renamed.distance
        return Renamed(quoted, distance + len(unknown))  # a wrong tag weighs more than any unknown keys
