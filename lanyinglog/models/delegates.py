"""Lets msgspec leave a part of a payload to another reader, which gets the part's stored bytes.

msgspec gives its hook a parsed part. Parsing rounds numbers, drops whitespace, and refuses invalid text that a reader
would skip. So each such part is first replaced with a string that holds its bytes.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
from msgspec import inspect

Decode = Callable[[bytes], Any]
DecodeHook = Callable[[Any, object], Any]

_MARK = secrets.token_hex(16)
"""The start of a string that holds a part. No payload contains it."""
_NULL = msgspec.Raw(b"null")
_strip = msgspec.json.Decoder(msgspec.Raw).decode
_split = msgspec.json.Decoder(list[msgspec.Raw] | dict[str, msgspec.Raw]).decode


class Delegate(type):
    """A class that stands for a part of a type, so that msgspec leaves that part to ``decode``."""

    decode: Decode

    def __instancecheck__(cls, instance: object) -> bool:
        return True  # msgspec checks the result of its hook


def delegate_to(decode: Decode) -> Delegate:
    return Delegate("Delegate", (), {"decode": staticmethod(decode)})


def decoder_with_delegates(kind: Any, decode_other: DecodeHook) -> Decode:
    """Returns a decoder of ``kind`` that gives each delegate the stored bytes of its part.

    ``decode_other`` reads the other types that msgspec lacks. Raises `TypeError` if msgspec can't read ``kind``.
    """
    decoder = msgspec.json.Decoder(kind, dec_hook=partial(_decode_custom_type, decode_other))
    return partial(_decode_quoted, decoder.decode, inspect.type_info(kind))


def _decode_quoted(decode: Decode, kind: inspect.Type, payload: bytes) -> Any:
    return decode(msgspec.json.encode(_quote_parts(_strip(payload), kind)))


def _decode_custom_type(decode_other: DecodeHook, kind: Any, parsed: object) -> Any:
    if not isinstance(kind, Delegate):
        return decode_other(kind, parsed)
    if isinstance(parsed, str) and parsed.startswith(_MARK):
        return kind.decode(bytes.fromhex(parsed.removeprefix(_MARK)))
    return kind.decode(msgspec.json.encode(parsed))  # such as null, or the key of a dict


def _quote_parts(stored: msgspec.Raw, kind: inspect.Type | None) -> object:
    """``stored`` with a string in place of each delegate's part."""
    if kind is None or stored == _NULL:  # msgspec reads the null of an optional delegate itself
        return stored
    members = _flatten(kind)
    if any(isinstance(member, inspect.AnyType | inspect.RawType) for member in members):
        return stored  # in a union, such a member would get the string in place of the delegate
    for member in members:
        if isinstance(member, inspect.CustomType) and isinstance(member.cls, Delegate):
            return _MARK + bytes(stored).hex()
    try:
        items = _split(stored)
    except ValueError:  # a scalar has no parts
        return stored
    if isinstance(items, list):
        return [_quote_parts(item, _type_at_index(members, index)) for index, item in enumerate(items)]
    return {key: _quote_parts(item, _type_at_key(members, key)) for key, item in items.items()}


def _flatten(kind: inspect.Type) -> list[inspect.Type]:
    if isinstance(kind, inspect.Metadata):
        return _flatten(kind.type)
    if isinstance(kind, inspect.UnionType):
        return [member for choice in kind.types for member in _flatten(choice)]
    return [kind]


def _type_at_index(members: list[inspect.Type], index: int) -> inspect.Type | None:
    """Returns the type of an array's item at ``index``, if one of ``members`` has one. msgspec allows a union only one
    member that reads an array.
    """
    for member in members:
        if isinstance(member, inspect.CollectionType):
            return member.item_type
        if isinstance(member, inspect.TupleType) and index < len(member.item_types):
            return member.item_types[index]
        if isinstance(member, inspect.NamedTupleType) and index < len(member.fields):
            return member.fields[index].type
    return None


def _type_at_key(members: list[inspect.Type], key: str) -> inspect.Type | None:
    """Returns the type of an object's value at ``key``, if one of ``members`` has one. msgspec allows a union only one
    member that reads an object.
    """
    for member in members:
        if isinstance(member, inspect.DictType | inspect.FrozenDictType):
            return member.value_type
        if isinstance(member, inspect.TypedDictType):
            return {field.name: field.type for field in member.fields}.get(key)
    return None
