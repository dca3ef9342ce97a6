"""Selects the member of a union for which a value is renamed.

Renaming can make pydantic select another member, and released programs rely on its choice for the value as it is
stored. That choice, the original member, therefore stands unless it loses a part of the value that another one keeps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from lanyinglog.format.model_key_use import KeyUse

MISMATCH = 10**12
"""The distance of an unknown key or a value that does not fit. It exceeds that of all defaults in a payload."""
MISSING_FIELD = MISMATCH**2
"""The distance of an absent field that is required. It exceeds that of all unknown keys, which pydantic may ignore."""
CONFLICT = MISMATCH**3
"""The distance of a wrong tag or a wrong shape. It exceeds all others, and rules out a member."""


@dataclass(eq=False)
class Member:
    """The result of a walk along one member of a union."""

    renamed: Any
    distance: int
    key_use: KeyUse

    @property
    def is_possible(self) -> bool:
        return self.distance < MISSING_FIELD


class Selection(NamedTuple):
    """One value, and the members of its union in their order."""

    stored: Any
    members: list[Member]
    ask_pydantic: Callable[[Any], int | None]
    """Gives the position of the member that pydantic selects for a value. It may run the application's validators."""
    is_inside_validator: bool
    """Whether a validator may change the value before the union gets it, which pydantic's answer does not show."""

    def select(self) -> Member:
        by_distance = sorted(self.members, key=lambda member: (member.distance, member.renamed != self.stored))
        closest, *others = by_distance
        if closest.renamed == self.stored:
            return closest
        if all(_is_no_rival(other, closest) for other in others):
            return closest
        original = self._selected_for(self.stored)
        for member in _candidates(original, by_distance):
            if member is original and member.renamed == self.stored:
                return member
            if self._selected_for(member.renamed) is member:
                return self._as_confirmed(member)
            if self.is_inside_validator and member.key_use.missing:  # the validator may supply the field
                return self._as_unconfirmed(member)
        if original is None:  # a validator in the union may have failed for lack of the enclosing model
            return self._as_unconfirmed(closest)
        return self._without_renaming(original)

    def _selected_for(self, value: Any) -> Member | None:
        position = self.ask_pydantic(value)
        if position is None:
            return None
        return self.members[position]

    def _as_confirmed(self, member: Member) -> Member:
        """pydantic selects ``member``, unless an enclosing validator makes it select one that reads a moved key."""
        if not self.is_inside_validator:
            return member
        for other in self._readers_of_moved_keys(member):
            if member.key_use.removes_key_of(other.key_use) or not member.key_use.knows_more_than(other.key_use):
                return self._without_renaming(member)
        return member

    def _as_unconfirmed(self, member: Member) -> Member:
        """pydantic may select any member, so none of them may lose a key."""
        if self._readers_of_moved_keys(member):
            return self._without_renaming(member)
        return member

    def _readers_of_moved_keys(self, member: Member) -> list[Member]:
        fitting = [other for other in self.members if other.is_possible and not other.key_use.has_conflict]
        return [other for other in fitting if member.key_use.moves_key_of(other.key_use)]

    def _without_renaming(self, member: Member) -> Member:
        return Member(self.stored, member.distance, replace(member.key_use, moves=[]))


def _is_no_rival(other: Member, closest: Member) -> bool:
    """Whether renaming for ``closest`` is safe beside ``other``. This spares the validators a further run."""
    ours = closest.key_use
    theirs = other.key_use
    if other.distance >= CONFLICT:
        return True
    if other.distance >= MISSING_FIELD:
        return not ours.supplies_field_of(theirs)
    if ours.moves_key_of(theirs):
        return False
    if theirs.has_conflict and not ours.has_conflict:
        return theirs.functions <= ours.functions  # a validator of both members repairs nothing that fits one of them
    if ours.supplies_field_of(theirs):
        return False
    if ours.moves_required_field():  # so ``closest`` is not the original member
        return ours.keeps_more_than(theirs)
    if theirs.moves_required_field():  # renaming may make ``other`` valid
        return False
    return other.renamed == closest.renamed or ours.keeps_more_than(theirs)


def _candidates(original: Member | None, by_distance: list[Member]) -> Iterator[Member]:
    """The members to try, until pydantic selects the one that the value is renamed for."""
    others = [member for member in by_distance if member.is_possible and member is not original]
    if original is None:
        yield from others
        return
    yield from (member for member in others if member.key_use.keeps_more_than(original.key_use))
    yield original
    if original.key_use.moves_other_than_defaults():  # without any renaming, the original would lose these values
        yield from (member for member in others if member.key_use.knows_as_much_as(original.key_use))
