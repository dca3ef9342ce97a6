"""Finds the members of a union that may have written a value, by their keys and literals alone.

pydantic selects the member, after the keys are renamed. This module only says for which members they could be.
"""

from __future__ import annotations

import math
from typing import Any

from lanyinglog.models.aliases import AliasMap, alias_paths
from lanyinglog.models.documents import value_at
from lanyinglog.models.schemas import (
    OBJECTS,
    Schema,
    has_wrong_shape,
    item_schema,
    may_use_any_key,
    members_of,
    runs_serializer,
    values_of,
    wrapped_by,
)

_REFUSED = math.inf
"""The number of unknown keys in a value that a type can't read."""


def tagged_member(value: object, union: Schema) -> Schema | None:
    """The member that the discriminator selects, if ``value`` has the tag where pydantic reads it."""
    if union["type"] != "tagged-union" or callable(union["discriminator"]):
        return None
    tags = values_of(list(union["choices"]))
    members: list[Schema] = list(union["choices"].values())
    for path in alias_paths(union["discriminator"]):
        tag = value_at(value, path)
        if tag in tags:
            return members[tags.index(tag)]
    return None


class MemberSearch:
    """Compares the values of one document with the members of unions."""

    def __init__(self, aliases: AliasMap, *, is_cautious: bool) -> None:
        """Prepares the search. ``is_cautious`` also counts the members whose validator may let them read any value."""
        self._aliases = aliases
        self._is_cautious = is_cautious
        self._unknown_keys = _KeyCount(aliases, finds_unread_keys=True).unknown_keys
        self._unknown_to_pydantic = _KeyCount(aliases, finds_unread_keys=False).unknown_keys

    def readers(self, value: object, union: Schema) -> list[Schema]:
        return [member for member in members_of(union) if self._unknown_keys(value, member) != _REFUSED]

    def writers(self, value: object, union: Schema) -> list[Schema]:
        """The members that know all keys of ``value``, or else all that can read it."""
        readers = self.readers(value, union)
        return [member for member in readers if self._unknown_keys(value, member) == 0] or readers

    def rivals(self, value: object, renamed: object, union: Schema) -> list[Schema]:
        """The other members that may be meant, or that are affected if ``value`` is renamed for the first writer."""
        first, *other_writers = self.writers(value, union)
        others = [member for member in members_of(union) if member is not first]
        return other_writers + [member for member in others if self._is_affected(value, renamed, member, union)]

    def _is_affected(self, value: object, renamed: object, member: Schema, union: Schema) -> bool:
        unknown = self._unknown_keys(renamed, member)
        if unknown != self._unknown_keys(value, member):
            return True
        if unknown == _REFUSED:  # the cause may be under a key that pydantic ignores
            was_refused = self._unknown_to_pydantic(value, member) == _REFUSED
            return was_refused and self._unknown_to_pydantic(renamed, member) != _REFUSED
        if unknown == 0 or union.get("mode") == "left_to_right":
            return True
        return self._is_cautious and self._aliases.has_part(member, may_use_any_key)


class _KeyCount:
    def __init__(self, aliases: AliasMap, *, finds_unread_keys: bool) -> None:
        self._aliases = aliases
        self._finds_unread_keys = finds_unread_keys
        # Without these results, a recursive union takes exponential time. Each keeps its value, and so its id, alive.
        self._counts: dict[tuple[int, int], tuple[object, float]] = {}

    def unknown_keys(self, value: object, schema: Schema | None) -> float:
        """The number of keys in ``value``, at any depth, that ``schema`` does not know."""
        if schema is None or (value is None and schema["type"] in ("default", "nullable")):
            return 0
        if runs_serializer(schema):  # it may write anything
            return 0
        if has_wrong_shape(value, schema):
            return _REFUSED
        if schema["type"] == "literal" and value not in values_of(schema["expected"]):
            return _REFUSED
        key = id(value), id(schema)
        if key not in self._counts:
            unknown = self._count(value, schema)
            if may_use_any_key(schema):
                unknown = min(unknown, 1)
            self._counts[key] = value, unknown
        return self._counts[key][1]

    def _count(self, value: Any, schema: Schema) -> float:
        inner = wrapped_by(schema, self._aliases.definitions)
        if inner is not None:
            return self.unknown_keys(value, inner)
        if "choices" in schema:
            return min(self.unknown_keys(value, member) for member in members_of(schema))
        if schema["type"] in OBJECTS:
            return self._count_in_object(value, schema)
        if isinstance(value, dict):
            value = list(value.values())
        if not isinstance(value, list):
            return 0
        return sum(self.unknown_keys(item, item_schema(schema, position)) for position, item in enumerate(value))

    def _count_in_object(self, value: dict[str, Any], schema: Schema) -> float:
        keys = self._aliases.keys_of(schema)
        sources = keys.sources_in(value)
        if not self._finds_unread_keys:
            sources = {field: source for field, source in sources.items() if source in field.read}
        if any(field not in sources and field.is_missing_in(value) for field in keys.fields):
            return _REFUSED
        unknown: float = len(keys.unknown_in(value, sources))
        if unknown and keys.extra == "forbid":
            return _REFUSED
        if keys.extra == "allow":
            unknown = 0
        for field, source in sources.items():
            unknown += self.unknown_keys(value_at(value, source), field.schema)
        return unknown
