"""Records what a type does with the keys of a JSON value, and compares that between the members of a union."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from lanyinglog.format.model_aliases import AliasedField
from lanyinglog.format.model_defaults import ABSENT, is_default

_Place = tuple[int, str]
"""The id of a JSON object, and one of its keys."""


class StoredKey(NamedTuple):
    owner: dict[str, Any]
    key: str


class Move(NamedTuple):
    """A field that is stored under a key that pydantic does not read."""

    source: StoredKey
    field: AliasedField
    removes_source: bool
    has_conflict: bool
    read_instead: object
    """What pydantic would read for the field, from another field's written key, or else `ABSENT`."""

    def is_required(self) -> bool:
        return self.field.is_required and self.read_instead is ABSENT

    def changes_value(self) -> bool:
        owner, key = self.source
        if self.read_instead is ABSENT:
            return not is_default(owner[key], self.field.schema)
        return bool(owner[key] != self.read_instead)


@dataclass
class KeyUse:
    """What one walk has found in the objects of a value, at any depth."""

    moves: list[Move] = field(default_factory=list)
    unknown: list[StoredKey] = field(default_factory=list)
    """The keys that belong to no field."""
    missing: set[str | int] = field(default_factory=set)
    """The keys that would supply a required field."""
    defaulted: set[_Place] = field(default_factory=set)
    """The absent keys that would supply an optional field."""
    misfits: list[StoredKey] = field(default_factory=list)
    """The keys of optional fields whose values do not fit. Without these keys the value may be valid."""
    functions: set[int] = field(default_factory=set)
    """The ids of the validators and serializers, which may use keys that belong to no field."""
    functions_with_unknown_keys: set[int] = field(default_factory=set)
    has_extras: bool = False
    """Whether an unknown key is in an object that does not ignore it."""
    has_forbidden_key: bool = False
    checks_extras: bool = False
    """Whether an object would keep or refuse a further key."""
    has_validator: bool = False
    """Whether the application's code may refuse the value."""
    has_serializer: bool = False
    """Whether one of ``functions`` may write other keys than the fields have."""
    has_conflict: bool = False
    """Whether a tag or a shape is wrong, also if a validator may repair that."""
    has_wrong_tag: bool = False
    is_undecided: bool = False
    """Whether a union is left as it is stored, because its member depends on a validator."""

    def add(self, inner: KeyUse) -> None:
        self.moves += inner.moves
        self.unknown += inner.unknown
        self.missing |= inner.missing
        self.defaulted |= inner.defaulted
        self.misfits += inner.misfits
        self.functions |= inner.functions
        self.functions_with_unknown_keys |= inner.functions_with_unknown_keys
        self.has_extras |= inner.has_extras
        self.has_forbidden_key |= inner.has_forbidden_key
        self.checks_extras |= inner.checks_extras
        self.has_validator |= inner.has_validator
        self.has_serializer |= inner.has_serializer
        self.has_conflict |= inner.has_conflict
        self.has_wrong_tag |= inner.has_wrong_tag
        self.is_undecided |= inner.is_undecided

    def keeps_as_much_as(self, other: KeyUse) -> bool:
        """False also if ``other`` fits, and has a function of its own, which may read a key that would be moved."""
        fits_better = other.has_conflict and not self.has_conflict
        if not fits_better and not other.functions <= self.functions:
            return False
        return _places_within(self.unknown) <= _places_within(other.unknown)

    def knows_more_than(self, other: KeyUse) -> bool:
        """Whether this type has a field for each key that ``other`` has one for, and for a further key."""
        return _places_within(self.unknown) < _places_within(other.unknown)

    def keeps_more_than(self, other: KeyUse) -> bool:
        """Like `knows_more_than`, but false if ``other`` may use its unknown keys in a way of its own."""
        if other.has_extras or not other.functions_with_unknown_keys <= self.functions:
            return False
        return self.knows_more_than(other)

    def moves_key_of(self, other: KeyUse) -> bool:
        return other._reads_in_place(self.moves)

    def removes_key_of(self, other: KeyUse) -> bool:
        return other._reads_in_place([move for move in self.moves if move.removes_source])

    def supplies_field_of(self, other: KeyUse) -> bool:
        return any(path[0] in other.missing for move in self.moves for path in move.field.read)

    def fills_default_of(self, other: KeyUse) -> bool:
        return not other.defaulted.isdisjoint(_sources_by_target(self.moves))

    def changes_reading_of(self, other: KeyUse) -> bool:
        """Whether the moves would change what ``other`` makes of the value."""
        if other.has_forbidden_key:  # it refuses the value as it is stored
            return False
        return other.checks_extras or self.fills_default_of(other) or self.removes_key_of(other)

    def replaces_moved_misfit_of(self, other: KeyUse) -> bool:
        """Whether the moves fill a field of ``other`` from another key than its own, whose value does not fit."""
        theirs = _sources_by_target(move for move in other.moves if move.has_conflict)
        if not theirs:
            return False
        ours = _sources_by_target(self.moves)
        return any(ours[target] != theirs[target] for target in ours.keys() & theirs.keys())

    def removes_misfit_of(self, other: KeyUse) -> bool:
        removed = _places(move.source for move in self.moves if move.removes_source)
        return not removed.isdisjoint(_places(other.misfits))

    def removes_keys(self) -> bool:
        return any(move.removes_source for move in self.moves)

    def moves_required_field(self) -> bool:
        return any(move.is_required() for move in self.moves)

    def changes_values(self) -> bool:
        return any(move.changes_value() for move in self.moves)

    def _reads_in_place(self, moves: list[Move]) -> bool:
        """Whether this type reads the source of one of ``moves`` where it is."""
        sources = _places(move.source for move in moves)
        moved_too = _places(move.source for move in self.moves)
        return bool(sources - moved_too - _places_within(self.unknown))


def _sources_by_target(moves: Iterable[Move]) -> dict[_Place, str]:
    sources = {}
    for move in moves:
        owner, key = move.source
        for path in move.field.read:
            sources[id(owner), str(path[0])] = key
    return sources


def _places(keys: Iterable[StoredKey]) -> set[_Place]:
    return {(id(owner), key) for owner, key in keys}


def _places_within(keys: list[StoredKey]) -> set[_Place]:
    """The places of ``keys``, and all places in their values."""
    places = _places(keys)
    pending = [owner[key] for owner, key in keys]
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            places.update((id(value), key) for key in value)
            pending.extend(value.values())
        elif isinstance(value, list):
            pending.extend(value)
    return places
