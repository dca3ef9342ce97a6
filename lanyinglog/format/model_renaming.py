"""Moves the fields of a JSON document from the keys that pydantic writes to the keys that it reads.

A model is stored under its serialization aliases. pydantic reads only validation aliases, and silently gives any other
field its default. The document is therefore walked along the type's core schema, and pydantic validates the result.

A field is taken from the first of these that the document has: a key that pydantic reads, the key that it writes, and
in a dataclass the field's name. If one field's written key is another's read key, the object's other keys tell which
is meant.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

from lanyinglog.format.model_aliases import AliasedField, AliasMap, KeyPath
from lanyinglog.format.model_choice import SearchTooLongError
from lanyinglog.format.model_defaults import ABSENT
from lanyinglog.format.model_key_use import KeyUse, Move, StoredKey
from lanyinglog.format.model_schemas import (
    INNER_SCHEMAS,
    OBJECTS,
    SCALARS,
    Schema,
    computed_keys,
    functions_with_own_keys,
    has_function,
    has_serializer,
    has_wrong_shape,
    is_tag,
    may_repair_input,
    members_of,
    runs_validator,
    values_of,
)
from lanyinglog.format.model_unions import CONFLICT, MISMATCH, MISSING_FIELD, MemberSelection, UnionMember
from lanyinglog.format.models import MASK

_UNWRITTEN_FIELD = 1_000_000
"""The distance of an absent field that pydantic does not need, but would have written."""
_NULL_FOR_DEFAULT = 1_000
"""The distance of a null that stands for a default. An absent field that is optional counts 1."""


class Renamed(NamedTuple):
    """``distance`` says how badly the value fits its schema, and so selects the member of a union."""

    value: Any
    distance: int


class RenamedPayload(NamedTuple):
    payload: bytes
    """The given object itself, if no field has to move."""
    is_undecided: bool = False
    """Whether a union is left as it is stored, because its member depends on a validator."""


def rename(aliases: AliasMap, payload: bytes, *, takes_names: bool = True, is_refused: bool = False) -> RenamedPayload:
    """Raises `ValueError` if ``payload`` is not JSON."""
    if not aliases.may_have_unread_keys(payload):
        return RenamedPayload(payload)
    renaming = Renaming(aliases, takes_names, is_refused)
    try:
        document = json.loads(payload)
        renamed = renaming.walk(document, aliases.schema).value
    except SearchTooLongError:
        return RenamedPayload(payload, is_undecided=True)
    except RecursionError:  # pydantic reads deeper documents than the walk, and released programs rely on that
        return RenamedPayload(payload)
    if renamed != document:
        payload = json.dumps(renamed).encode()
    return RenamedPayload(payload, renaming.is_undecided)


class Renaming:
    """One walk through a document, which it leaves unchanged."""

    opaque: tuple[str, ...] = ("any", "function-plain")
    """The types of schema at which the walk stops."""

    def __init__(self, aliases: AliasMap, takes_names: bool, is_refused: bool = False) -> None:
        self.aliases = aliases
        self._takes_names = takes_names
        self._is_refused = is_refused
        # One entry for each value and union that meet. Without them, a recursive union takes exponential time.
        self._unions: dict[tuple[int, int, bool], UnionMember] = {}
        self._key_use = KeyUse()
        self._is_inside_validator = False

    @property
    def is_undecided(self) -> bool:
        return self._key_use.is_undecided

    def walk(self, value: Any, schema: Schema) -> Renamed:
        kind = schema["type"]
        self._key_use.has_validator |= runs_validator(schema)
        if kind in self.opaque or (kind == "nullable" and value is None):
            return Renamed(value, 0)
        if kind == "definition-ref":
            return self.walk(value, self.aliases.definitions[schema["schema_ref"]])
        if has_wrong_shape(value, schema):
            self._key_use.has_conflict = True
            return Renamed(value, CONFLICT)
        if kind == "literal":
            return _unchanged(value, fits=value in values_of(schema["expected"]))
        if kind == "json" and "schema" in schema and isinstance(value, str):
            return self._embedded_json(value, schema["schema"])
        if kind == "chain":
            return self.walk(value, schema["steps"][0])
        if "choices" in schema:
            return self._union(value, schema)
        for inner in INNER_SCHEMAS:
            if isinstance(schema.get(inner), dict):
                return self._wrapped(value, schema, schema[inner])
        if isinstance(value, list):
            return self._array(value, schema)
        if not isinstance(value, dict):
            return self._scalar(value, kind)
        if kind in OBJECTS:
            return self._object(value, schema)
        values = self._array(list(value.values()), {"items_schema": schema.get("values_schema")})
        return Renamed(dict(zip(value, values.value, strict=True)), values.distance)

    def _wrapped(self, value: Any, wrapper: Schema, inner: Schema) -> Renamed:
        unknown_before = len(self._key_use.unknown)
        if may_repair_input(wrapper):
            renamed = self._inside_validator(value, inner)
        else:
            renamed = self.walk(value, inner)
        functions = functions_with_own_keys(wrapper)
        if not functions:
            return renamed
        if not isinstance(value, dict) and renamed == Renamed(value, 0):  # nothing in it is moved, or needs repair
            return renamed
        self._key_use.functions |= functions
        self._key_use.has_serializer |= has_serializer(wrapper)
        if len(self._key_use.unknown) > unknown_before:
            self._key_use.functions_with_unknown_keys |= functions
        return renamed

    def _inside_validator(self, value: Any, inner: Schema) -> Renamed:
        """A conflict or a missing field that a validator may repair weighs no more than an unknown key."""
        was_inside_validator = self._is_inside_validator
        self._is_inside_validator = True
        renamed = self.walk(value, inner)
        self._is_inside_validator = was_inside_validator
        conflicts, rest = divmod(renamed.distance, CONFLICT)
        return renamed._replace(distance=rest + conflicts * MISMATCH)

    def _scalar(self, value: object, kind: str) -> Renamed:
        if kind in SCALARS and not self._takes_names:  # the walk that looks for foreign keys
            return _unchanged(value, fits=isinstance(value, SCALARS[kind]))
        return _unchanged(value, fits=kind not in OBJECTS)

    def _embedded_json(self, text: str, schema: Schema) -> Renamed:
        try:
            document = json.loads(text)
        except ValueError:
            return _unchanged(text, fits=False)
        embedded = Renaming(self.aliases, self._takes_names, self._is_refused)
        renamed = embedded.walk(document, schema)
        self._key_use.add(embedded._key_use)
        if renamed.value == document:
            return Renamed(text, renamed.distance)
        return Renamed(json.dumps(renamed.value), renamed.distance)

    def _union(self, value: Any, schema: Schema) -> Renamed:
        key = id(value), id(schema), self._is_inside_validator
        if key not in self._unions:
            members = [self._member(value, member) for member in members_of(schema)]
            self._unions[key] = self._select(value, schema, members)
        selected = self._unions[key]
        self._key_use.add(selected.key_use)
        return Renamed(selected.value, selected.distance)

    def _select(self, value: Any, union: Schema, members: list[UnionMember]) -> UnionMember:
        selection = MemberSelection(
            value,
            members,
            ask_pydantic=partial(self.aliases.selected_position, union),
            is_inside_validator=self._is_inside_validator,
            has_discriminator="discriminator" in union,
            is_refused=self._is_refused,
        )
        return selection.select()

    def _member(self, value: Any, schema: Schema) -> UnionMember:
        outside = self._key_use
        inside = self._key_use = KeyUse()
        renamed = self.walk(value, schema)
        self._key_use = outside
        return UnionMember(renamed.value, renamed.distance, inside)

    def _array(self, items: list[Any], schema: Schema) -> Renamed:
        by_position = schema.get("items_schema") or schema.get("arguments_schema")
        if schema.get("type") == "named-tuple":
            by_position = schema["fields"]
        if not by_position:
            return Renamed(items, MISMATCH * (len(items) + 1))
        if isinstance(by_position, dict):
            by_position = [by_position]
        renamed = []
        for position, item in enumerate(items):
            item_schema = by_position[min(position, len(by_position) - 1)]
            if "type" not in item_schema:  # a parameter of a named tuple
                item_schema = item_schema["schema"]
            renamed.append(self.walk(item, item_schema))
        return Renamed([item.value for item in renamed], sum(item.distance for item in renamed))

    def _object(self, given: dict[str, Any], schema: Schema) -> Renamed:
        fields = self.aliases.fields[id(schema)]
        read_keys = {path[0] for field in fields for path in field.read}
        sources = self._sources(given, fields, is_dataclass=schema["type"] == "dataclass-args")
        unknown = given.keys() - {source[0] for source in sources.values()}
        extra_behavior = self.aliases.extra_behaviors[id(schema)]
        ignores_extras = extra_behavior == "ignore"
        self._key_use.checks_extras |= not ignores_extras
        if unknown:
            self._key_use.unknown += [StoredKey(given, key) for key in unknown - computed_keys(schema)]
            self._key_use.has_extras |= not ignores_extras
            self._key_use.has_forbidden_key |= extra_behavior == "forbid"
        distance = MISMATCH * len(unknown)
        result = dict(given)
        moved = []
        for field in fields:
            source = sources.get(field.name)
            if source is None:
                distance += self._distance_without_source(given, field)
                continue
            stored = value_at(given, source)
            renamed = self.walk(stored, field.schema)
            is_null_for_default = source not in field.read and self.aliases.means_absent(renamed.value, field)
            if is_null_for_default:
                distance += _NULL_FOR_DEFAULT  # another member of a union may allow None
            elif renamed.distance and is_tag(field.schema):
                self._key_use.has_conflict = True
                self._key_use.has_wrong_tag = True
                distance += CONFLICT
            else:
                distance += renamed.distance
            if source in field.read:
                if renamed.distance >= MISMATCH and not field.is_required:
                    self._key_use.misfits.append(StoredKey(given, str(source[0])))
                result = with_value(result, source, renamed.value)
                continue
            if source != (field.written,):
                distance += MISMATCH // 2  # another member of a union may have this key as its own
            # The old key stays where it does no harm, because a validator of the model may look for it.
            removes_source = source[0] in read_keys or not ignores_extras
            if removes_source:
                result.pop(str(source[0]), None)
            has_conflict = renamed.distance >= CONFLICT
            self._key_use.moves.append(
                Move(StoredKey(given, str(source[0])), field, removes_source, has_conflict, _read(given, field))
            )
            if is_null_for_default:
                continue
            target = min(field.read, key=len)
            leads_into_another_field = len(target) > 1 and target[0] in given
            if self._is_mask_beside_default(renamed.value, field):
                continue
            if field.default and (leads_into_another_field or field.default.may_be_changed):
                if field.default.is_written_as(stored):
                    continue
            moved.append((target, renamed.value))
        for target, value in _with_forward_indexes(moved):
            if value_at(result, target) in (ABSENT, None):  # a path may lead into the value of another field
                result = with_value(result, target, value)
        return Renamed(result, distance)

    def _is_mask_beside_default(self, value: object, field: AliasedField) -> bool:
        """A mask must not become a secret. pydantic reads a secret with a function."""
        if field.default is None or not _is_masked(value):
            return False
        return has_function(field.schema, self.aliases.definitions)

    def _distance_without_source(self, given: dict[str, Any], field: AliasedField) -> int:
        if not field.is_required:
            self._key_use.defaulted.update((id(given), str(path[0])) for path in field.read)
            return 1
        reads_key_of_another = _read(given, field) is not ABSENT
        if not field.is_set_by_class and not reads_key_of_another:
            self._key_use.missing.update(path[0] for path in field.read)
            if self._is_inside_validator:
                return MISMATCH
            return MISSING_FIELD
        if field.is_excluded:
            return 1
        return _UNWRITTEN_FIELD

    def _sources(self, given: dict[str, Any], fields: list[AliasedField], *, is_dataclass: bool) -> dict[str, KeyPath]:
        """Where ``given`` has each field, by the field's name."""
        sources: dict[str, KeyPath] = {}
        for field in fields:
            for path in field.read:
                if value_at(given, path) is not ABSENT:
                    sources.setdefault(field.name, path)
        if _is_in_written_form(given, fields, set(sources.values())):
            sources = {field.name: (field.written,) for field in fields if field.written in given}
        candidates = [(field.name, field.written) for field in fields]
        if self._takes_names and is_dataclass:  # msgspec writes a dataclass by its names
            candidates += [(field.name, field.name) for field in fields]
        taken = {source[0] for source in sources.values()}
        for name, key in candidates:
            if name not in sources and key in given and key not in taken:
                sources[name] = (key,)
                taken.add(key)
        for field in fields:
            source = sources.get(field.name)
            if field.shares_written_key and source == (field.written,) and source not in field.read:
                del sources[field.name]
        if not self._takes_names:
            is_as_written = given.keys() == {field.written for field in fields}
            for field in fields:
                source = sources.get(field.name)
                if source is not None and self._may_be_foreign(given, source, field, is_as_written=is_as_written):
                    del sources[field.name]
        return sources

    def _may_be_foreign(
        self, given: dict[str, Any], source: KeyPath, field: AliasedField, *, is_as_written: bool
    ) -> bool:
        """Whether ``source`` may mean something else than ``field``, in a document that another program has written."""
        if source in field.read:
            return False
        if any(path[:1] == source for path in field.read):  # it is the start of the field's own path
            return True
        if source != (field.name,):  # a serialization alias does not match by chance
            return False
        if not is_as_written:
            return True
        trial = self._member(given[field.name], field.schema)  # `_object` walks it again, and then records its keys
        return trial.distance >= MISMATCH


def _is_in_written_form(given: dict[str, Any], fields: list[AliasedField], read: set[KeyPath]) -> bool:
    """Whether a key shows that pydantic has written the object, and none shows the form that pydantic reads."""
    written: set[KeyPath] = {(field.written,) for field in fields if field.written in given}
    return read < written


def _read(given: dict[str, Any], field: AliasedField) -> object:
    """What pydantic finds for ``field`` without any renaming."""
    for path in field.read:
        value = value_at(given, path)
        if value is not ABSENT:
            return value
    return ABSENT


def _is_masked(value: object) -> bool:
    """Whether ``value`` has nothing but the masks that pydantic writes for secrets."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        return bool(value) and all(map(_is_masked, value))
    return value == MASK.decode()


def _unchanged(value: object, *, fits: bool) -> Renamed:
    if fits:
        return Renamed(value, 0)
    return Renamed(value, MISMATCH)


def value_at(value: Any, path: KeyPath) -> Any:
    for step in path:
        if not isinstance(value, dict | list):
            return ABSENT
        try:
            value = value[step]  # type: ignore[index]  # a list refuses a key with `TypeError`
        except (LookupError, TypeError):
            return ABSENT
    return value


def _with_forward_indexes(moved: list[tuple[KeyPath, Any]]) -> Iterator[tuple[KeyPath, Any]]:
    """Places what is read from the end of a new list behind what is read from its start."""
    for path, value in moved:
        steps = list(path)
        for depth, step in enumerate(path):
            if isinstance(step, int) and step < 0:
                siblings = [other[depth] for other, _ in moved if other[:depth] == path[:depth] and other[depth:]]
                indexes = [index for index in siblings if isinstance(index, int)]
                length = max(-1, *indexes) + 1 - min(indexes)
                steps[depth] = length + step
        yield tuple(steps), value


def with_value(container: Any, path: KeyPath, value: object) -> Any:
    """A copy of ``container`` that has ``value`` at ``path``."""
    if not path:
        return value
    step = path[0]
    inner = with_value(value_at(container, (step,)), path[1:], value)
    if isinstance(step, str):
        if not isinstance(container, dict):
            container = {}
        return container | {step: inner}
    if not isinstance(container, list):
        container = []
    items = container + [None] * (step + 1 - len(container))
    items[step] = inner
    return items
