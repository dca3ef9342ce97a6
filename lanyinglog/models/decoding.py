"""Reads JSON as an application's own type.

pydantic reads a type that is made of its own classes, and msgspec any other. pydantic is never imported: a program that
has its types has loaded it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import is_dataclass
from enum import Enum
from functools import lru_cache, partial
from typing import Any, get_args, get_origin

import msgspec

from lanyinglog.models.encoding import TYPES_MAX, is_pydantic, is_table_class
from lanyinglog.models.readability import UNIONS, bare, check_readable, fields_of, is_discriminator

Decode = Callable[[bytes], Any]


def decode_model(payload: bytes, kind: Any) -> Any:
    """Returns ``payload`` as a ``kind``.

    Raises `ValueError` unless it is a valid one, and `TypeError` if ``kind`` can't be read.
    """
    is_text_enum = isinstance(kind, type) and issubclass(kind, Enum) and issubclass(kind, str)
    if is_text_enum and not payload.startswith(b'"'):  # as a payload it is text, which has no quotes
        return kind(payload.decode())
    return _decoder_of(kind)(payload)


def _decoder_of(kind: Any) -> Decode:
    if isinstance(kind, type):
        return _cached_decoder(kind, getattr(kind, "__pydantic_validator__", None))
    return _cached_decoder(kind, repr(kind))


@lru_cache(maxsize=TYPES_MAX)
def _cached_decoder(kind: Any, version: object) -> Decode:
    """Returns the decoder of ``kind``.

    ``version`` tells equal types apart: the order of a union decides a tie, and `model_rebuild` changes a model.
    """
    check_readable(kind)
    if is_table_class(kind):
        return _row_decoder(kind)
    parts = _parts(kind, [])
    if not any(map(is_table_class, parts)):
        classes = [part for part in parts if isinstance(part, type) and fields_of(part) is not None]
        # Bytes beside a model are base64, which pydantic would take for their text.
        if classes and all(map(is_pydantic, classes)) and bytes not in parts:
            return _pydantic_decoder(kind)
        if any(map(is_discriminator, parts)):
            return _pydantic_decoder(kind, {"val_json_bytes": "base64"})  # as msgspec writes a dataclass's bytes
    try:
        if any(is_pydantic(part) and is_dataclass(part) for part in parts):  # msgspec would ignore its aliases
            raise TypeError(f"{kind} mixes a pydantic dataclass with other classes: make it a BaseModel")
        return msgspec.json.Decoder(kind, dec_hook=_decode_part).decode
    except TypeError:
        if (decode := _decoder_by_parts(bare(kind))) is None:
            raise
        return decode


def _parts(kind: Any, found: list[Any]) -> list[Any]:
    """Adds ``kind`` and its arguments at any depth to ``found``, and returns that. It enters no class."""
    if kind not in found:
        origin = get_origin(kind) or kind
        found += [kind, origin]
        if not is_pydantic(origin):  # which has written its arguments too
            for argument in (*get_args(kind), bare(kind)):
                _parts(argument, found)
    return found


def _pydantic_decoder(kind: Any, config: dict[str, str] | None = None) -> Decode:
    validator = sys.modules["pydantic"].TypeAdapter(kind, config=config).validator
    # A field that has only a ``validation_alias`` is written under its name.
    return partial(validator.validate_json, by_alias=True, by_name=True)


def _row_decoder(kind: Any) -> Decode:
    """Returns the decoder of a SQLModel table class. pydantic would call its constructor, which converts nothing."""
    # SQLModel copies relationships from attributes, and would take a dict's method for one that is called ``items``.
    hidden = dict.fromkeys(kind.__sqlmodel_relationships__, sys.modules["pydantic_core"].PydanticUndefined)
    columns = type("Columns", (dict,), hidden)
    return lambda payload: kind.model_validate(columns(msgspec.json.decode(payload, type=dict)))


def _decode_part(kind: Any, parsed: object) -> Any:
    if not is_pydantic(kind):
        raise TypeError(f"{kind!r} is no dataclass, Enum or model")
    return _decoder_of(kind)(msgspec.json.encode(parsed))  # a strict model takes a date as text only from JSON


def _decoder_by_parts(kind: Any) -> Decode | None:
    """Returns a decoder that reads each item of a list, or member of a union, by itself. None for any other type."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is list:
        decode_item, split = _decoder_of(arguments[0]), msgspec.json.Decoder(list[msgspec.Raw]).decode
        return lambda payload: [decode_item(bytes(item)) for item in split(payload)]
    containers = [member for member in arguments if get_origin(member) in (list, dict)]  # these have no keys to rank
    if origin in UNIONS and len(containers) < 2:
        return partial(_decode_union, [(set(fields_of(member) or ()), _decoder_of(member)) for member in arguments])
    return None


def _decode_union(members: Sequence[tuple[set[str], Decode]], payload: bytes) -> Any:
    """Reads ``payload`` as the valid member that has most of its keys, and of those the one with the fewest others.

    ``members`` has the keys and the decoder of each.
    """
    document = msgspec.json.decode(payload)
    keys = set(document) if isinstance(document, dict) else set()
    problems = []
    for _, decode in sorted(members, key=lambda member: (-len(keys & member[0]), len(member[0]))):
        try:
            return decode(payload)
        except ValueError as error:
            problems.append(str(error))
    raise ValueError("; or ".join(problems))
