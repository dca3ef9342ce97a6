"""Moves the fields of a JSON document from the keys that pydantic writes to the keys that are read.

A model is stored under its serialization aliases. pydantic reads only validation aliases, and silently gives any other
field its default. The document is therefore walked along the type's core schema before it is validated.

Released programs rely on each read that is right without renaming. Hence:

1. A value moves only if its field would otherwise be missing, or would get a default that differs from the value.
2. The walk calls no validator and no serializer of the application. Where only these could tell whether the first rule
   applies, the value stays, and its field is reported.
3. If an object would be refused as it is stored, no field of it is right, and all of its values move.
4. In an object with other keys than a publish writes, a key may match by chance. A field's name stays there.
5. An invalid value stays if it may match by chance. A field with a validator can't be checked in advance, so a refused
   payload is read again without such values.
6. Where a union would hide a refusal, only a value that is known to be valid moves.
"""

from __future__ import annotations

import logging
from enum import Enum, auto
from functools import lru_cache
from typing import Any, NamedTuple

from lanyinglog.models.aliases import AliasedField, AliasMap, ObjectKeys
from lanyinglog.models.documents import KeyPath, parse, value_at, with_values, write
from lanyinglog.models.encoding import TYPES_MAX
from lanyinglog.models.schemas import (
    OBJECTS,
    Schema,
    has_wrong_shape,
    item_schema,
    may_use_any_key,
    runs_serializer,
    runs_validator,
    wrapped_by,
)
from lanyinglog.models.unions import MemberSearch, tagged_member


class Renamed(NamedTuple):
    payload: bytes
    """The renamed payload. It is the given object itself, if no value moves."""
    unread_fields: set[AliasedField]
    """The fields whose values stay under keys that are not read."""


class ReadAttempt(Enum):
    FIRST = auto()
    WITHOUT_CHANCE = auto()
    """Leaves each value whose key may match by chance."""
    ALL = auto()
    """Also moves the keys that a validator could have used."""


def warn_of_unread(fields: set[AliasedField], remedy: str) -> None:
    for field in fields:
        _warn_once(field.owner, field.name, field.unread_keys[0], remedy)


@lru_cache(maxsize=TYPES_MAX)
def _warn_once(owner: type, name: str, key: str, remedy: str) -> None:
    logging.getLogger("lanyinglog").warning(
        "%s.%s does not read the value that is stored under %r, and gets its default if it has one: %s",
        owner.__name__,
        name,
        key,
        remedy,
    )


class _Action(Enum):
    MOVE = auto()
    MOVE_IF_VALID = auto()
    USE_DEFAULT = auto()
    LEAVE_UNREAD = auto()


class _Scope(NamedTuple):
    """What the enclosing parts of the type mean for a value."""

    keys_may_be_used: bool = False
    """A validator gets the stored keys, and may read or supply any field."""
    values_may_be_converted: bool = False
    """A validator or a serializer may have turned a default into the stored value."""
    is_foreign: bool = False
    """An object has a key that a publish of its type does not write."""
    moves_all: bool = False
    """The value can't be read as it is stored."""
    is_union_member: bool = False
    """The value is in a member of a union, whose tag has to move even if that is the default."""
    is_ambiguous: bool = False
    """Several members of a union can read the value, so a tag that moves could select another one."""
    has_fallback: bool = False
    """If the value is invalid, a union silently selects a member that ignores some of its keys."""
    moves_defaults: bool = False
    """All defaults move that validation leaves unchanged, because pydantic selects a member by the fields it finds."""


class Renaming:
    """One walk through a payload that pydantic reads."""

    opaque: tuple[str, ...] = ("any", "function-plain")
    """The types of schema at which the walk stops."""

    def __init__(self, aliases: AliasMap, attempt: ReadAttempt) -> None:
        self._aliases = aliases
        self._attempt = attempt
        self._members = MemberSearch(aliases, is_cautious=attempt is not ReadAttempt.ALL)
        self._unread_fields: set[AliasedField] = set()
        # Without these results, a recursive union takes exponential time. Each keeps its value, and so its id, alive.
        self._unions: dict[tuple[int, int, _Scope], tuple[object, object]] = {}

    def rename(self, payload: bytes) -> Renamed:
        try:
            document = parse(payload.decode())
            renamed = self._walk(document, self._aliases.schema, _Scope(moves_all=self._attempt is ReadAttempt.ALL))
            if renamed != document:
                payload = write(renamed)
        except (ValueError, RecursionError):  # the reader either names the fault, or has higher limits than the walk
            return Renamed(payload, self._aliases.fields_named_in(payload))
        return Renamed(payload, self._unread_fields)

    def _walk(self, value: Any, schema: Schema | None, scope: _Scope) -> Any:
        """Returns ``value`` with its keys renamed, and leaves the given one unchanged."""
        if value is None or schema is None or not self._aliases.has_unread_keys(schema):
            return value
        while True:  # a loop, because a deep document would reach the recursion limit sooner
            if schema["type"] in self.opaque:
                return value
            scope = self._scope_inside(schema, scope)
            inner = wrapped_by(schema, self._aliases.definitions)
            if inner is None:
                break
            schema = inner
        if has_wrong_shape(value, schema):
            return value
        if "choices" in schema:
            return self._union(value, schema, scope)
        if schema["type"] in OBJECTS:
            return self._object(value, self._aliases.keys_of(schema), scope)
        if schema["type"] == "json" and isinstance(value, str):
            return self._embedded_json(value, schema.get("schema"), scope)
        if isinstance(value, list):
            return [self._walk(item, item_schema(schema, position), scope) for position, item in enumerate(value)]
        if isinstance(value, dict):
            return {key: self._walk(item, schema.get("values_schema"), scope) for key, item in value.items()}
        return value

    def _scope_inside(self, schema: Schema, scope: _Scope) -> _Scope:
        if may_use_any_key(schema):
            return scope._replace(keys_may_be_used=True)
        if runs_validator(schema) or runs_serializer(schema):
            return scope._replace(values_may_be_converted=True)
        return scope

    def _embedded_json(self, text: str, schema: Schema | None, scope: _Scope) -> str:
        try:
            document = parse(text)
        except ValueError:
            return text
        renamed = self._walk(document, schema, scope)
        if renamed == document:
            return text
        return write(renamed).decode()

    def _union(self, value: object, union: Schema, scope: _Scope) -> object:
        key = id(value), id(union), scope
        if key not in self._unions:
            self._unions[key] = value, self._renamed_for_members(value, union, scope)
        return self._unions[key][1]

    def _renamed_for_members(self, value: object, union: Schema, scope: _Scope) -> object:
        """Renames ``value`` for its only possible member, or as all possible members agree, or else not at all."""
        tagged = tagged_member(value, union)
        if tagged is not None:
            return self._walk(value, tagged, scope)
        writers = self._members.writers(value, union)
        if not any(map(self._aliases.has_unread_keys, writers)):
            return value
        scope = scope._replace(is_union_member=True, moves_defaults=False)
        readers = self._members.readers(value, union)
        if len(readers) > 1:
            scope = scope._replace(is_ambiguous=True)
        if len(readers) > len(writers):
            scope = scope._replace(has_fallback=True)
        renamed = self._walk(value, writers[0], scope)
        if renamed == value and not scope.is_ambiguous:
            return value

        # If only defaults are unread, pydantic's choice may be right, and no move is safe.
        if renamed != value:
            with_defaults = self._walk(value, writers[0], scope._replace(moves_defaults=True))
            if not self._members.rivals(value, with_defaults, union):
                return with_defaults
            rivals = self._members.rivals(value, renamed, union)
            if all(self._walk(value, rival, scope) == renamed for rival in rivals):
                return renamed

        for writer in writers:  # this walk changes nothing, and reports the fields
            self._walk(value, writer, scope._replace(keys_may_be_used=True, moves_defaults=True))
        return value

    def _object(self, stored: dict[str, Any], keys: ObjectKeys, scope: _Scope) -> dict[str, Any]:
        sources = keys.sources_in(stored)
        misplaced = {field: str(source[0]) for field, source in sources.items() if source not in field.read}
        if keys.is_foreign(stored):
            scope = scope._replace(is_foreign=True)
        if misplaced and self._is_refused_as_stored(stored, misplaced, keys):
            scope = scope._replace(moves_all=True)
        renamed = dict(stored)
        for field, source in sources.items():
            if field not in misplaced and len(source) == 1:
                renamed[str(source[0])] = self._walk(value_at(stored, source), field.schema, scope)
        if not misplaced:
            return renamed
        if not scope.moves_all and any(keys.is_read_by_another(field, key) for field, key in misplaced.items()):
            self._unread_fields.update(misplaced)  # a move could change the value of another field
            return renamed

        moved: dict[KeyPath, Any] = {}
        for field, key in misplaced.items():
            action = self._action(field, key, stored, scope)
            if action in (_Action.MOVE, _Action.MOVE_IF_VALID):
                value = self._walk(stored[key], field.schema, scope)
                if action is _Action.MOVE_IF_VALID and self._is_invalid(value, field):
                    action = _Action.LEAVE_UNREAD
                else:
                    moved[min(field.read, key=len)] = value
            if action is _Action.LEAVE_UNREAD:
                self._unread_fields.add(field)
            elif self._removes_key(key, action, keys, scope):
                renamed.pop(key, None)  # two fields can have one alias
        return with_values(renamed, moved)

    def _is_refused_as_stored(
        self, stored: dict[str, Any], misplaced: dict[AliasedField, str], keys: ObjectKeys
    ) -> bool:
        if keys.extra == "forbid" and not keys.read.issuperset(misplaced.values()):
            return True
        return any(field.is_missing_in(stored) for field in misplaced)

    def _may_change(self, scope: _Scope) -> bool:
        return self._attempt is ReadAttempt.ALL or not scope.keys_may_be_used

    def _removes_key(self, key: str, action: _Action, keys: ObjectKeys, scope: _Scope) -> bool:
        if key in keys.read or keys.extra != "ignore":
            return self._may_change(scope)
        if scope.keys_may_be_used:
            return False
        # As an unknown key, a moved one would hide that another member of a union fits as well.
        return action is not _Action.USE_DEFAULT

    def _action(self, field: AliasedField, key: str, owner: dict[str, Any], scope: _Scope) -> _Action:
        if key == field.name and scope.is_foreign:
            return _Action.LEAVE_UNREAD
        stored = owner[key]
        default = field.default
        is_default = default is not None and default.is_stored_as(stored)
        if default is not None and is_default:
            is_tag = scope.is_union_member and field.schema["schema"]["type"] == "literal"
            should_move = (is_tag and not scope.is_ambiguous) or scope.moves_all or scope.moves_defaults
            if not should_move or not default.is_read_from(stored):
                return _Action.USE_DEFAULT
        if not self._may_change(scope) or _would_overwrite(field, key, owner):
            return _Action.LEAVE_UNREAD
        if scope.moves_all or is_default:
            return _Action.MOVE
        keeps_defaults = scope.is_union_member and not scope.moves_defaults
        if keeps_defaults and default is not None and default.is_made_now(stored):
            return _Action.USE_DEFAULT
        may_match_by_chance = key == field.name or scope.is_foreign
        if may_match_by_chance and self._attempt is ReadAttempt.WITHOUT_CHANCE:
            return _Action.LEAVE_UNREAD
        if scope.values_may_be_converted or (default is not None and not default.is_known):
            return _Action.LEAVE_UNREAD
        has_validator = self._aliases.has_part(field.schema, runs_validator)
        if has_validator and key == field.name:  # the validator expects what is stored under the validation alias
            return _Action.LEAVE_UNREAD
        can_be_checked = default is not None and not has_validator
        may_select_another = scope.has_fallback or (may_match_by_chance and scope.is_union_member)
        if may_select_another and not can_be_checked:
            return _Action.LEAVE_UNREAD
        if may_match_by_chance or scope.has_fallback:
            return _Action.MOVE_IF_VALID
        return _Action.MOVE

    def _is_invalid(self, value: object, field: AliasedField) -> bool:
        return field.default is not None and field.default.field_refuses(value)


def _would_overwrite(field: AliasedField, key: str, owner: dict[str, Any]) -> bool:
    """Whether the field is read from a path into a value that ``owner`` has for another purpose."""
    first, *rest = min(field.read, key=len)
    if not rest or first not in owner:
        return False
    return first != key or isinstance(owner[key], dict | list)


class MsgspecRenaming(Renaming):
    """One walk through a pydantic dataclass that msgspec reads. Of its hooks, msgspec runs only `__post_init__`."""

    opaque = (*Renaming.opaque, "json", "model")

    def _scope_inside(self, schema: Schema, scope: _Scope) -> _Scope:
        if schema.get("post_init") or runs_serializer(schema):
            return scope._replace(values_may_be_converted=True)
        return scope

    def _is_refused_as_stored(
        self, stored: dict[str, Any], misplaced: dict[AliasedField, str], keys: ObjectKeys
    ) -> bool:
        return False  # pydantic reads what msgspec refuses

    def _is_invalid(self, value: object, field: AliasedField) -> bool:
        return False  # msgspec has its own checks, and stops at the first value that fails them

    def _action(self, field: AliasedField, key: str, owner: dict[str, Any], scope: _Scope) -> _Action:
        is_validator_input = key != field.written and self._aliases.has_part(field.schema, runs_validator)
        if is_validator_input:
            return _Action.LEAVE_UNREAD
        if field.is_required and not field.has_unusable_default:  # msgspec refuses the object
            return _Action.LEAVE_UNREAD
        return super()._action(field, key, owner, scope._replace(moves_all=field.has_unusable_default))
