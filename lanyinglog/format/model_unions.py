"""Selects the member of a union for which a value is renamed.

Renaming can make pydantic select another member, and released programs rely on its choice for the value as it is
stored. That choice therefore stands, unless it loses a part of the value that another member keeps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from lanyinglog.format.model_aliases import AliasedField, is_default

MISMATCH = 10**12
"""The distance of an unknown key or a value that does not fit. It exceeds that of all defaults in a payload."""
MISSING_FIELD = MISMATCH**2
"""The distance of an absent field that is required. It exceeds that of all unknown keys, which pydantic may ignore."""
CONFLICT = MISMATCH**3
"""The distance of a wrong tag or the wrong kind of container. It exceeds all others, and rules out a member."""

_Place = tuple[int, str]
"""The id of a JSON object, and one of its keys."""


class Entry(NamedTuple):
    owner: dict[str, Any]
    key: str


class Move(NamedTuple):
    source: Entry
    field: AliasedField


@dataclass
class KeyUse:
    """What a walk has found in the objects of a value, at any depth."""

    moves: list[Move] = field(default_factory=list)
    unknown: list[Entry] = field(default_factory=list)
    """The keys that belong to no field."""
    ignored: list[Entry] = field(default_factory=list)
    """The unknown keys that are neither kept as extras nor seen by a validator."""
    missing: set[str | int] = field(default_factory=set)
    """The keys that would supply a required field."""
    has_conflict: bool = False
    """Unlike the distance, it is also true if a validator may resolve the conflict."""

    def add(self, inner: KeyUse) -> None:
        self.moves += inner.moves
        self.unknown += inner.unknown
        self.ignored += inner.ignored
        self.missing |= inner.missing
        self.has_conflict |= inner.has_conflict


@dataclass(eq=False)
class Member:
    """The result of a walk along one member of a union."""

    renamed: Any
    distance: int
    key_use: KeyUse


class Selection(NamedTuple):
    """One value, and the members of its union in their order."""

    stored: Any
    members: list[Member]
    ask_pydantic: Callable[[Any], int | None]
    """Gives the position of the member that pydantic selects for a value. It runs the application's validators."""
    is_inside_validator: bool
    """Whether a validator may change the value before the union gets it, which pydantic's answer does not show."""

    def select(self) -> Member:
        by_distance = sorted(self.members, key=lambda member: (member.distance, member.renamed != self.stored))
        closest, *others = by_distance
        if closest.renamed == self.stored:
            return closest
        if not any(_may_compete(other, closest) for other in others):
            return closest
        return self._select_with_pydantic(by_distance)

    def _select_with_pydantic(self, by_distance: list[Member]) -> Member:
        original = self._selected_for(self.stored)
        possible = [member for member in by_distance if member.distance < MISSING_FIELD]
        for member in _candidates(original, possible):
            if member is original and member.renamed == self.stored:
                return member
            if self._selected_for(member.renamed) is member:
                return self._unless_validator_may_prefer_another(member)
            if self.is_inside_validator and member.key_use.missing:  # the validator may supply the field
                return self._unless_key_is_contested(member)
        if original is None:  # a validator in the union may have failed for lack of the enclosing model
            return self._unless_key_is_contested(by_distance[0])
        return self._without_renaming(original)

    def _selected_for(self, value: Any) -> Member | None:
        position = self.ask_pydantic(value)
        if position is None:
            return None
        return self.members[position]

    def _unless_key_is_contested(self, member: Member) -> Member:
        if self._other_readers(member):
            return self._without_renaming(member)
        return member

    def _unless_validator_may_prefer_another(self, member: Member) -> Member:
        if not self.is_inside_validator:
            return member
        unknown = _places_within(member.key_use.unknown)
        for other in self._other_readers(member):
            knows_more_keys = unknown < _places_within(other.key_use.unknown)
            if not knows_more_keys:
                return self._without_renaming(member)
        return member

    def _other_readers(self, member: Member) -> list[Member]:
        """The possible members that read a key where it is, which ``member`` moves."""
        moved = _moved_places(member)
        readers = []
        for other in self.members:
            if other.key_use.has_conflict or other.distance >= MISSING_FIELD:
                continue
            if moved - _moved_places(other) - _places_within(other.key_use.unknown):
                readers.append(other)
        return readers

    def _without_renaming(self, member: Member) -> Member:
        return Member(self.stored, member.distance, replace(member.key_use, moves=[]))


def _may_compete(other: Member, closest: Member) -> bool:
    """Whether pydantic may accept ``other``, before or after the value is renamed for ``closest``."""
    if other.distance >= CONFLICT:
        return False
    if other.distance < MISSING_FIELD:
        return True
    added_keys = {path[0] for move in closest.key_use.moves for path in move.field.read}
    return not added_keys.isdisjoint(other.key_use.missing)


def _candidates(original: Member | None, possible: list[Member]) -> Iterator[Member]:
    """pydantic's ``original`` choice and the members that may replace it, with the best first."""
    if original is None:
        yield from possible
        return
    others = [member for member in possible if member is not original]
    ignored = _places_within(original.key_use.ignored)
    for member in others:
        if _places_within(member.key_use.unknown) < ignored:
            yield member
    yield original
    # Renaming for the original member has made pydantic select another. Without it, the moved values would be lost.
    if all(map(_has_default, original.key_use.moves)):
        return
    unknown = _places_within(original.key_use.unknown)
    for member in others:
        if _places_within(member.key_use.unknown) <= unknown:
            yield member


def _has_default(move: Move) -> bool:
    return is_default(move.source.owner[move.source.key], move.field.schema)


def _moved_places(member: Member) -> set[_Place]:
    return {(id(move.source.owner), move.source.key) for move in member.key_use.moves}


def _places_within(entries: list[Entry]) -> set[_Place]:
    """The places of ``entries``, and all places in their values."""
    places = {(id(owner), key) for owner, key in entries}
    pending = [owner[key] for owner, key in entries]
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            places.update((id(value), key) for key in value)
            pending.extend(value.values())
        elif isinstance(value, list):
            pending.extend(value)
    return places
