"""Moves the fields of a JSON document from the keys that pydantic writes to the keys that are read.

A model is stored under its serialization aliases. pydantic reads only validation aliases, and silently gives any other
field its default. The document is therefore walked along the type's core schema before it is validated.

Released programs rely on each read that is right without renaming. Hence:

1. A value moves only if its field would otherwise be missing, or would get a default that differs from the value.
2. The walk calls no validator and no serializer of the application. Where only these could tell whether the first rule
   applies, the value stays, and its field is reported.
3. A payload that pydantic has refused can't be read any worse, so then every value moves.
"""

from __future__ import annotations

import logging
from enum import Enum, auto
from functools import lru_cache
from typing import Any, NamedTuple

from lanyinglog.format.model_aliases import AliasMap, Field, ObjectKeys
from lanyinglog.format.model_documents import KeyPath, parse, value_at, with_values, write
from lanyinglog.format.model_schemas import (
    OBJECTS,
    Schema,
    has_wrong_shape,
    item_schema,
    may_use_any_key,
    runs_serializer,
    runs_validator,
    wrapped_by,
)
from lanyinglog.format.model_unions import MemberSearch, tagged_member
from lanyinglog.format.models import TYPES_MAX


class Renamed(NamedTuple):
    payload: bytes
    """The given object itself, if no value moves."""
    unread: set[Field]
    """The fields whose values stay under keys that are not read."""


@lru_cache(maxsize=TYPES_MAX)
def warn_of_unread(field: Field, remedy: str) -> None:
    logging.getLogger("lanyinglog").warning(
        "%s.%s does not read the value that is stored under %r, and may get its default instead: %s",
        field.owner,
        field.name,
        field.unread[0],
        remedy,
    )


class _Action(Enum):
    MOVE = auto()
    DROP = auto()
    """The value stands for the default."""
    LEAVE = auto()


class _Scope(NamedTuple):
    """What the enclosing parts of the type mean for a value."""

    keys_may_be_used: bool = False
    """A validator gets the stored keys, and may read or supply any field."""
    values_may_be_converted: bool = False
    """A validator or a serializer may have turned a default into the stored value."""
    is_refused: bool = False
    """The object can't be read as it is stored."""
    is_union_member: bool = False
    """A tag has to move even if it is the default."""
    moves_defaults: bool = False
    """pydantic selects a union's member by the number of fields that it finds."""


class Renaming:
    """One walk through a payload that pydantic reads."""

    opaque: tuple[str, ...] = ("any", "function-plain")
    """The types of schema at which the walk stops."""

    def __init__(self, aliases: AliasMap, *, is_refused: bool = False) -> None:
        """``is_refused`` says that pydantic has refused the payload."""
        self._aliases = aliases
        self._is_refused = is_refused
        self._members = MemberSearch(aliases, trusts_validators=not is_refused)
        self._unread: set[Field] = set()
        # Without these results, a recursive union takes exponential time. Each keeps its value, and so its id, alive.
        self._unions: dict[tuple[int, int, _Scope], tuple[object, object]] = {}

    def rename(self, payload: bytes) -> Renamed:
        try:
            document = parse(payload.decode())
            renamed = self._walk(document, self._aliases.schema, _Scope(is_refused=self._is_refused))
            if renamed != document:
                payload = write(renamed)
        except (ValueError, RecursionError):  # the reader either names the fault, or has higher limits than the walk
            return Renamed(payload, set())
        return Renamed(payload, self._unread)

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
        """Renames ``value`` only in a way on which all members that may get it agree."""
        tagged = tagged_member(value, union)
        if tagged is not None:
            return self._walk(value, tagged, scope)
        writers = self._members.writers(value, union)
        if not writers:
            return value
        scope = scope._replace(is_union_member=True, moves_defaults=False)
        renamed = self._walk(value, writers[0], scope)
        if renamed != value or not self._has_own_rules(union):
            with_defaults = self._walk(value, writers[0], scope._replace(moves_defaults=True))
            if not self._members.rivals(value, with_defaults, union):
                return with_defaults
        if renamed == value and len(self._members.readers(value, union)) == 1:
            return value
        rivals = self._members.rivals(value, renamed, union)
        if renamed != value and all(self._walk(value, rival, scope) == renamed for rival in rivals):
            return renamed
        for writer in writers:  # this walk only reports the fields
            self._walk(value, writer, scope._replace(keys_may_be_used=True, moves_defaults=True))
        return value

    def _has_own_rules(self, union: Schema) -> bool:
        """Whether more than the number of its fields can decide for a member."""
        return union.get("mode") == "left_to_right" or self._aliases.has_part(union, runs_validator)

    def _object(self, stored: dict[str, Any], keys: ObjectKeys, scope: _Scope) -> dict[str, Any]:
        sources = keys.sources_in(stored)
        unread = {field: str(source[0]) for field, source in sources.items() if source not in field.read}
        if unread and self._is_refused_as_stored(stored, unread, keys):
            scope = scope._replace(is_refused=True)
        renamed = dict(stored)
        for field, source in sources.items():
            if field not in unread and len(source) == 1:
                renamed[str(source[0])] = self._walk(value_at(stored, source), field.schema, scope)
        if not unread:
            return renamed

        has_unknown_keys = bool(keys.unknown_in(stored, sources))
        actions = {field: self._action(field, key, stored, scope, has_unknown_keys) for field, key in unread.items()}
        if not scope.is_refused and keys.are_shared_by(unread):  # a move could change the value of another field
            actions = dict.fromkeys(actions, _Action.LEAVE)

        moved: dict[KeyPath, Any] = {}
        for field, key in unread.items():
            action = actions[field]
            if action is _Action.LEAVE:
                self._unread.add(field)
                continue
            if action is _Action.MOVE:
                moved[min(field.read, key=len)] = self._walk(stored[key], field.schema, scope)
            if self._removes_key(key, action, keys, scope):
                del renamed[key]
        return with_values(renamed, moved)

    def _removes_key(self, key: str, action: _Action, keys: ObjectKeys, scope: _Scope) -> bool:
        if key in keys.read or keys.extra != "ignore":
            return self._may_change(scope)
        if scope.keys_may_be_used:
            return False
        return action is _Action.MOVE  # as an unknown key, it would hide that another member of a union fits as well

    def _is_refused_as_stored(self, stored: dict[str, Any], unread: dict[Field, str], keys: ObjectKeys) -> bool:
        if keys.extra == "forbid" and not keys.read.issuperset(unread.values()):
            return True
        return any(field.is_missing_in(stored) for field in unread)

    def _may_change(self, scope: _Scope) -> bool:
        return self._is_refused or not scope.keys_may_be_used

    def _action(self, field: Field, key: str, owner: dict[str, Any], scope: _Scope, has_unknown_keys: bool) -> _Action:
        stored = owner[key]
        default = field.default
        may_move = self._may_change(scope) and not _would_overwrite(field, key, owner)
        if default is not None and default.is_stored_as(stored):
            is_tag = scope.is_union_member and field.schema["schema"]["type"] == "literal"
            should_move = is_tag or scope.is_refused or scope.moves_defaults
            if not should_move or not default.is_read_from(stored):
                return _Action.DROP
            if may_move:
                return _Action.MOVE
        if not may_move:
            return _Action.LEAVE
        if scope.is_refused:
            return _Action.MOVE
        if scope.values_may_be_converted:
            return _Action.LEAVE
        if key == field.name and (has_unknown_keys or self._is_invalid(stored, field)):
            return _Action.LEAVE  # in another program's document, a key may equal a field's name by chance
        if default is not None and not default.is_known:
            return _Action.LEAVE
        return _Action.MOVE

    def _is_invalid(self, stored: object, field: Field) -> bool:
        if field.default is None or self._aliases.has_unread_keys(field.schema):
            return False
        return field.default.field_refuses(stored)


def _would_overwrite(field: Field, key: str, owner: dict[str, Any]) -> bool:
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

    def _is_refused_as_stored(self, stored: dict[str, Any], unread: dict[Field, str], keys: ObjectKeys) -> bool:
        return False  # pydantic reads what msgspec refuses

    def _action(self, field: Field, key: str, owner: dict[str, Any], scope: _Scope, has_unknown_keys: bool) -> _Action:
        is_validator_input = key != field.written and self._aliases.has_part(field.schema, runs_validator)
        if is_validator_input:
            return _Action.LEAVE
        if field.is_required and not field.has_unusable_default:  # msgspec refuses the object
            return _Action.LEAVE
        return super()._action(field, key, owner, scope._replace(is_refused=field.has_unusable_default), False)
