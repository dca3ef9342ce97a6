"""Refuses a type that would silently be read as another value than was published.

There are two causes: pydantic writes a field under a key that it does not read, or one member of a union could take
the payload of another.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import permutations
from types import UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Required,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from lanyinglog.models.computed_fields import computed_fields_of
from lanyinglog.models.encoding import is_pydantic
from lanyinglog.models.json_types import item_type_of, json_type_of, takes_scalar

UNIONS = (Union, UnionType)


class Field(NamedTuple):
    kind: Any
    is_required: bool


def check_readable(kind: Any) -> None:
    """Raises `TypeError` for an alias that is not read back, or an ambiguous union, anywhere in ``kind``."""
    waiting, seen = [kind], []
    while waiting:
        if (part := waiting.pop()) in seen:
            continue
        seen.append(part)
        if isinstance(part, type) and is_pydantic(part):
            _check_aliases(part)
        arguments = get_args(part)
        if any(map(is_discriminator, arguments)):
            waiting += _members(part)
            continue
        if get_origin(part) in UNIONS:
            _check_union(_members(part))
        waiting += [bare(part), get_origin(part), *arguments]
        waiting += [field.kind for field in (fields_of(part) or {}).values()]


def is_discriminator(note: object) -> bool:
    return not isinstance(note, type) and getattr(note, "discriminator", None) is not None


def bare(kind: Any) -> Any:
    """Returns the type that ``kind`` stands for, if it is annotated, a `NewType` or from a ``type`` statement."""
    if get_origin(kind) in (Annotated, Required, NotRequired):
        return bare(get_args(kind)[0])
    if type(kind).__name__ == "TypeAliasType":
        return kind.__value__
    if isinstance(kind, NewType):
        return bare(kind.__supertype__)
    return kind


def fields_of(kind: Any) -> dict[str, Field] | None:
    """Returns the fields of ``kind`` by the keys under which they are written. None if it is no class with fields."""
    kind = bare(kind)
    origin = get_origin(kind) or kind
    if not isinstance(origin, type) or (fields := _declared_fields(origin)) is None:
        return None
    given = dict(zip(getattr(origin, "__parameters__", ()), get_args(kind), strict=False))
    return {key: Field(_substituted(field.kind, given), field.is_required) for key, field in fields.items()}


def _declared_fields(cls: Any) -> dict[str, Field] | None:
    if is_pydantic(cls):
        cls.__pydantic_validator__.title  # noqa: B018  # completes a deferred model, and so its fields
        return {
            field.serialization_alias or name: Field(
                Annotated[field.annotation, field, *field.metadata], field.is_required()
            )
            for name, field in cls.__pydantic_fields__.items()
            if not field.exclude
        }
    with suppress(NameError):  # pydantic may still resolve a local name
        if issubclass(cls, msgspec.Struct):
            config = cls.__struct_config__
            tag = {config.tag_field: Field(Literal[config.tag], True)} if config.tag_field else {}
            return tag | {field.encode_name: Field(field.type, field.required) for field in msgspec.structs.fields(cls)}
        if dataclasses.is_dataclass(cls):
            hints = get_type_hints(cls, include_extras=True)
            return {
                field.name: Field(hints[field.name], field.default is field.default_factory is dataclasses.MISSING)
                for field in dataclasses.fields(cls)
            }
        if hasattr(cls, "__required_keys__"):  # a TypedDict
            hints = get_type_hints(cls, include_extras=True)
            return {key: Field(hint, key in cls.__required_keys__) for key, hint in hints.items()}
    return None


def _substituted(kind: Any, given: dict[Any, Any]) -> Any:
    """Returns ``kind`` with the ``given`` types in place of its type variables."""
    if given and get_origin(kind) and (variables := getattr(kind, "__parameters__", ())):
        return kind[tuple(given.get(variable, variable) for variable in variables)]
    return next((argument for variable, argument in given.items() if variable is kind), kind)


# --------------------------------------------------------------------------------------------------------------- unions
def _members(kind: Any) -> list[Any]:
    """Returns the members of a union, the values of a `Literal` as one each, or else only ``kind``."""
    kind = bare(kind)
    if get_origin(kind) in UNIONS:
        return [member for argument in get_args(kind) for member in _members(argument)]
    if get_origin(kind) is Literal:
        return [Literal[value] for value in get_args(kind)]
    return [kind]


def _check_union(members: list[Any]) -> None:
    for reader, writer in permutations([member for member in members if get_origin(member) is not Literal], 2):
        if reader != writer and _takes(reader, writer, ()):
            raise TypeError(
                f'{reader} could be read from the payload of {writer}: give each a tag, such as kind: Literal["refund"]'
            )


def _takes(reader: Any, writer: Any, enclosing: tuple[Any, ...]) -> bool:
    """Whether a ``reader`` could hold all that a ``writer`` writes, with the same JSON types, and would need no more.

    ``enclosing`` has the pairs that are being compared further out, where a recursive type ends.
    """
    if reader == writer or (reader, writer) in enclosing:
        return True
    # Outside a class there is none to confuse, so that ``int | float`` and ``UUID | str`` are readable.
    is_field = any(fields_of(outer) is not None for outer, _ in enclosing)
    # A tag tells its class from a catch-all, whose field is a plain ``str``.
    is_tag = get_origin(writer) is Literal
    if is_field and not is_tag and (reader is Any or takes_scalar(reader, writer)):
        return True
    pairs = _paired_parts(reader, writer, is_field=is_field)
    if pairs is None:
        return False
    enclosing = (*enclosing, (reader, writer))
    return all(
        any(_takes(member, written_member, enclosing) for member in _members(read_type))
        for read_type, written_type in pairs
        for written_member in _members(written_type)
    )


def _paired_parts(reader: Any, writer: Any, *, is_field: bool) -> list[tuple[Any, Any]] | None:
    """Pairs the type of each part of ``writer`` with the type that ``reader`` reads it as. None if they don't fit."""
    read, written = fields_of(reader), fields_of(writer)
    if read is not None and written is not None:
        return _paired_fields(read, {key: field.kind for key, field in written.items()}, _computed_types(writer))
    if get_origin(reader) is get_origin(writer) is not None and len(get_args(reader)) == len(get_args(writer)):
        return list(zip(get_args(reader), get_args(writer), strict=True))
    if not is_field or read is not None:
        return None
    if written is not None and json_type_of(reader) == "object":
        return [(item_type_of(reader), field.kind) for field in written.values()]
    if json_type_of(reader) == json_type_of(writer) in ("array", "object"):
        return [(item_type_of(reader), item_type_of(writer))]
    return None


def _paired_fields(
    read: dict[str, Field], written: dict[str, Any], computed: dict[str, Any]
) -> list[tuple[Any, Any]] | None:
    required = {key for key, field in read.items() if field.is_required}
    if required <= written.keys() <= read.keys():
        return [(read[key].kind, kind) for key, kind in written.items()]
    # The class with most of the payload's keys wins, and computed keys count only for the other class.
    if required <= written.keys() | computed.keys() and not read.keys().isdisjoint(computed):
        return [(read[key].kind, kind) for key, kind in (written | computed).items() if key in read]
    return None


def _computed_types(kind: Any) -> dict[str, Any]:
    """Returns the types of the computed fields of ``kind``, by the keys under which they are written."""
    types = {}
    for name, field in computed_fields_of(kind).items():
        getter = getattr(field.wrapped_property, "fget", None) or field.wrapped_property.func
        with suppress(NameError):  # pydantic may still resolve a local name
            types[field.alias or name] = get_type_hints(getter).get("return", field.return_type)
    return types


# -------------------------------------------------------------------------------------------------------------- aliases
def _check_aliases(cls: Any) -> None:
    # A class's own ``__init__``, which every SQLModel has, validates without our order to read by name.
    by_name = not getattr(cls, "__pydantic_custom_init__", False)
    for name, key in _unread_keys(sys.modules["pydantic"].TypeAdapter(cls).core_schema, by_name):
        raise TypeError(
            f"pydantic writes the field {name} in {cls.__name__} as {key}, and does not read that: use alias={key!r}"
        )


def _unread_keys(schema: object, by_name: bool, name: str = "") -> Iterator[tuple[str, str]]:
    """Yields the name and the written key of each field in pydantic's core ``schema`` that is not read from there."""
    if isinstance(schema, list | tuple):
        for part in schema:
            yield from _unread_keys(part, by_name)
    if not isinstance(schema, dict):
        return
    if isinstance(config := schema.get("config"), dict) and config.get("validate_by_name"):
        by_name = True
    if schema.get("type") in ("model-field", "dataclass-field", "typed-dict-field"):
        name = schema.get("name", name)
        written, read = schema.get("serialization_alias", name), schema.get("validation_alias", name)
        is_read = read in (written, [written]) or (isinstance(read, list) and [written] in read)
        if not (is_read or (by_name and written == name) or schema.get("serialization_exclude")):
            yield name, written
    for key, part in schema.items():
        yield from _unread_keys(part, by_name, str(key))
