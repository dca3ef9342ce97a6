"""Selects the member of a union for which a value is renamed.

Renaming can make pydantic select another member, and released programs rely on its choice for the value as it is
stored. That choice, the original member, therefore stands unless it loses a part of the value that another one keeps.

Asking pydantic runs the members' validators once more, which changes the result of one that has state. If the members
have validators, it is therefore not asked about a value that one of them reads whole without renaming.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from lanyinglog.format.model_key_use import KeyUse

MISMATCH = 10**12
"""The distance of an unknown key or a value that does not fit. It exceeds that of all defaults in a payload."""
MISSING_FIELD = MISMATCH**2
"""The distance of an absent field that is required. It exceeds that of all unknown keys, which pydantic may ignore."""
CONFLICT = MISMATCH**3
"""The distance of a wrong tag or a wrong shape. It exceeds all others, unless a validator may repair the value."""


@dataclass(eq=False)
class UnionMember:
    """The result of a walk along one member of a union."""

    value: Any
    distance: int
    key_use: KeyUse

    @property
    def is_possible(self) -> bool:
        return self.distance < MISSING_FIELD


class MemberSelection(NamedTuple):
    """One value, and the members of its union in their order."""

    stored: Any
    members: list[UnionMember]
    ask_pydantic: Callable[[Any], int | None]
    """Gives the position of the member that pydantic selects for a value."""
    asking_calls_functions: bool
    """Whether `ask_pydantic` may run the application's code, such as a validator that refuses a repeated id."""
    is_inside_validator: bool
    """Whether a validator may change the value before the union gets it, which pydantic's answer does not show."""

    def select(self) -> UnionMember:
        by_distance = sorted(self.members, key=lambda member: (member.distance, member.value != self.stored))
        closest, *others = by_distance
        if closest.value == self.stored:
            return closest
        if all(_is_no_rival(other, closest) for other in others):
            return closest
        if self.asking_calls_functions:
            for member in by_distance:
                if self._needs_no_renaming(member):
                    return self._without_asking(member)
        original = self._selected_for(self.stored)
        if original is None:
            return self._first_accepted(by_distance)
        return self._original_or_better(original, by_distance)

    def _needs_no_renaming(self, member: UnionMember) -> bool:
        """Whether ``member`` gets from the stored value all that any member would get from a renamed one."""
        if not member.is_possible or not member.key_use.reads_all_as_stored():
            return False
        others = [other.key_use for other in self.members if other.is_possible and other is not member]
        return not any(other.knows_more_than(member.key_use) for other in others)

    def _without_asking(self, member: UnionMember) -> UnionMember:
        """pydantic counts a moved default as a set field, which lets ``member`` win against one that keeps less."""
        others = [other for other in self.members if other is not member]
        if any(_may_be_affected(other, member) for other in others):
            return self._without_renaming(member)
        return member

    def _first_accepted(self, by_distance: list[UnionMember]) -> UnionMember:
        """For a value that pydantic refuses as it is stored."""
        closest = by_distance[0]
        if self._may_be_completed(closest):
            return self._as_unconfirmed(closest)
        for member in by_distance:
            if closest.key_use.keeps_more_than(member.key_use):  # an invalid value must not become a smaller member
                continue
            if member.is_possible and self._is_selected(member):
                return self._as_confirmed(member)
        return self._as_unconfirmed(closest)  # the value may still be valid inside its enclosing model

    def _original_or_better(self, original: UnionMember, by_distance: list[UnionMember]) -> UnionMember:
        others = [member for member in by_distance if member.is_possible and member is not original]
        for member in others:
            if not member.key_use.keeps_more_than(original.key_use):
                continue
            if self._is_selected(member):
                return self._as_confirmed(member)
            if self._may_be_completed(member):
                return self._as_unconfirmed(member)
        if original.value == self.stored or self._is_selected(original):
            return self._as_confirmed(original)
        # pydantic selects the original only without renaming, and then the original loses its moved values.
        if original.key_use.changes_values():
            for member in others:
                if member.key_use.keeps_as_much_as(original.key_use) and self._is_selected(member):
                    return self._as_confirmed(member)
        return self._without_renaming(original)

    def _may_be_completed(self, member: UnionMember) -> bool:
        """Whether an enclosing validator may supply a field that ``member`` lacks."""
        return self.is_inside_validator and bool(member.key_use.missing)

    def _is_selected(self, member: UnionMember) -> bool:
        return self._selected_for(member.value) is member

    def _selected_for(self, value: Any) -> UnionMember | None:
        position = self.ask_pydantic(value)
        if position is None:
            return None
        return self.members[position]

    def _as_confirmed(self, member: UnionMember) -> UnionMember:
        """pydantic selects ``member``, unless an enclosing validator makes it select one that reads a moved key."""
        if not self.is_inside_validator:
            return member
        for other in self._readers_of_moved_keys(member):
            if member.key_use.removes_key_of(other.key_use) or not member.key_use.knows_more_than(other.key_use):
                return self._without_renaming(member)
        return member

    def _as_unconfirmed(self, member: UnionMember) -> UnionMember:
        """pydantic may select any member, so none of them may lose a key."""
        if self._readers_of_moved_keys(member):
            return self._without_renaming(member)
        return member

    def _readers_of_moved_keys(self, member: UnionMember) -> list[UnionMember]:
        fitting = [other for other in self.members if other.is_possible and not other.key_use.has_conflict]
        return [other for other in fitting if member.key_use.moves_key_of(other.key_use)]

    def _without_renaming(self, member: UnionMember) -> UnionMember:
        return UnionMember(self.stored, member.distance, replace(member.key_use, moves=[]))


def _may_be_affected(other: UnionMember, member: UnionMember) -> bool:
    """Whether renaming for ``member`` may make ``other`` valid, or replace it although it reads the whole value."""
    ours = member.key_use
    theirs = other.key_use
    if other.distance >= CONFLICT:
        return ours.replaces_moved_misfit_of(theirs)
    if ours.supplies_field_of(theirs) or theirs.moves_required_field():
        return True
    if ours.ties_by_filling_defaults_of(theirs):
        return True
    return other.is_possible and not ours.keeps_more_than(theirs)


def _is_no_rival(other: UnionMember, closest: UnionMember) -> bool:
    """Whether renaming for ``closest`` is safe beside ``other``. This spares the validators a further run."""
    ours = closest.key_use
    theirs = other.key_use
    if ours.removes_misfit_of(theirs) or ours.replaces_moved_misfit_of(theirs):
        return False
    if other.distance >= CONFLICT:
        return True
    if ours.supplies_field_of(theirs):
        return False
    if not other.is_possible:
        return True
    if ours.moves_key_of(theirs) or ours.ties_by_filling_defaults_of(theirs):
        return False
    if ours.functions != theirs.functions:  # a validator of only one member may read or repair anything
        return False
    if theirs.has_conflict and not ours.has_conflict:
        return True
    if ours.moves_required_field():  # so ``closest`` is not the original member
        return ours.keeps_more_than(theirs)
    if theirs.moves_required_field():  # renaming may make ``other`` valid
        return False
    return other.value == closest.value or ours.keeps_more_than(theirs)
