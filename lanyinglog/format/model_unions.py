"""Selects the member of a union for which a value is renamed.

Renaming can make pydantic select another member, and released programs rely on its choice for the value as it is
stored. That choice, the original member, therefore stands unless it loses a part of the value that another one keeps.

pydantic is asked without the members' validators, so its answer does not show what they refuse, or what they read from
keys that belong to no field. A value is therefore not renamed if that could change it for the real original.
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
    is_inside_validator: bool
    """Whether a validator may change the value before the union gets it, which pydantic's answer does not show."""
    has_discriminator: bool
    is_refused: bool
    """Whether pydantic has refused the payload while its undecided unions were left as they are stored."""

    def select(self) -> UnionMember:
        by_distance = sorted(self.members, key=lambda member: (member.distance, member.value != self.stored))
        closest, *others = by_distance
        if closest.value == self.stored:
            return closest
        if all(_is_no_rival(other, closest) for other in others) and not self._depends_on_enclosing_validator(closest):
            return closest
        selected = self._by_asking(by_distance)
        if selected.value == self.stored or not self._depends_on_validator(selected):
            return selected
        undecided = self._without_renaming(selected)
        undecided.key_use.is_undecided = True
        return undecided

    def _depends_on_validator(self, selected: UnionMember) -> bool:
        """Whether renaming for ``selected`` may be wrong, depending on what a validator reads or refuses."""
        if self._is_named_by_discriminator(selected):
            return False
        others = [other for other in self.members if other is not selected]
        readers = [other for other in others if _validator_may_read(other, selected)]
        if self.is_refused:  # the refusal may concern another value than this one
            return any(_may_have_written(reader, selected) for reader in readers)
        if readers or self._depends_on_enclosing_validator(selected):
            return True
        if selected.key_use.has_validator and any(_is_changed_for(other, selected) for other in others):
            return True
        if not selected.key_use.functions:
            return False
        if not self._is_selected(selected):
            return True
        return any(_may_replace(other, selected) for other in others)

    def _is_named_by_discriminator(self, member: UnionMember) -> bool:
        if not self.has_discriminator or self._depends_on_enclosing_validator(member):
            return False
        return self._selected_for(self.stored) in (member, None)

    def _depends_on_enclosing_validator(self, member: UnionMember) -> bool:
        if not self.is_inside_validator:
            return False
        ours = member.key_use
        others = [other for other in self.members if other is not member]
        if self.has_discriminator or ours.has_wrong_tag:  # it may set the tag of any member
            if any(_is_changed_under_own_tag(other, member) for other in others):
                return True
        if ours.removes_keys() and not ours.changes_values():  # it may let ``member`` win by the key of a default
            return any(other.is_possible for other in others)
        return False

    def _by_asking(self, by_distance: list[UnionMember]) -> UnionMember:
        original = self._selected_for(self.stored)
        if original is None:
            return self._first_accepted(by_distance)
        return self._original_or_better(original, by_distance)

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
        if self._selected_for(closest.value) is not None:  # a refusal is better than another member
            return self._without_renaming(closest)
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
            if member.value == self.stored:  # it may be pydantic's choice, if a validator refuses the original
                return member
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


def _validator_may_read(other: UnionMember, selected: UnionMember) -> bool:
    """Whether a validator may make ``other`` the member that pydantic selects for the stored value."""
    ours = selected.key_use
    theirs = other.key_use
    if not other.is_possible or not theirs.functions:
        return False
    if theirs.has_wrong_tag and not ours.has_conflict:
        return False
    if theirs.functions <= ours.functions:
        return not ours.knows_more_than(theirs)
    return True


def _may_have_written(other: UnionMember, selected: UnionMember) -> bool:
    theirs = other.key_use
    if theirs.has_serializer:
        return True
    if theirs.has_conflict or theirs.missing:
        return False
    return not selected.key_use.knows_more_than(theirs)


def _is_changed_for(other: UnionMember, selected: UnionMember) -> bool:
    """Whether ``other`` would read something else after renaming, if a validator refuses ``selected``."""
    ours = selected.key_use
    theirs = other.key_use
    if not other.is_possible:
        return False
    if other.value == selected.value or (theirs.has_wrong_tag and not ours.has_conflict):
        return False
    return ours.changes_reading_of(theirs)


def _is_changed_under_own_tag(other: UnionMember, selected: UnionMember) -> bool:
    ours = selected.key_use
    theirs = other.key_use
    if other.value == selected.value:
        return False
    if theirs.functions and ours.removes_keys():
        return True
    return ours.changes_reading_of(theirs)


def _may_replace(other: UnionMember, selected: UnionMember) -> bool:
    """Whether pydantic may prefer ``other`` after renaming, depending on what the validator of ``selected`` does."""
    ours = selected.key_use
    theirs = other.key_use
    if other.distance >= CONFLICT:
        return False
    if ours.supplies_field_of(theirs):
        return True
    if not other.is_possible:
        return False
    return ours.removes_keys() or theirs.moves_required_field()


def _is_no_rival(other: UnionMember, closest: UnionMember) -> bool:
    """Whether renaming for ``closest`` is safe beside ``other``. This saves the time for asking pydantic."""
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
    if ours.moves_key_of(theirs) or ours.fills_default_of(theirs):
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
