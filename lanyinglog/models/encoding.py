"""Writes an application's own types as JSON: dataclasses, Enums, and the models of msgspec and pydantic.

pydantic converts its own types, through attributes that they have, so it is never imported. msgspec does the rest.
`decoding` reads them.
"""

from __future__ import annotations

import logging
from collections import deque
from contextlib import suppress
from dataclasses import is_dataclass
from enum import Enum
from functools import lru_cache, partial
from typing import Any, ClassVar, Protocol

import msgspec

TYPES_MAX = 1_000
"""The limit of each cache that has an entry for a type."""
MASK = b"**********"


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _PydanticModel(Protocol):
    def model_dump_json(self) -> str: ...


Model = _Dataclass | _PydanticModel | Enum | msgspec.Struct


def is_model(value: object) -> bool:
    """Whether ``value`` is an application's dataclass, Enum or model.

    Our own types are none: a row or an `Ack` in place of a payload is a mistake.
    """
    kind = type(value)
    if kind.__module__.startswith("lanyinglog."):
        return False
    return isinstance(value, Enum | msgspec.Struct) or is_dataclass(kind) or is_pydantic(kind)


def is_pydantic(kind: object) -> bool:
    return hasattr(kind, "__pydantic_validator__")


def to_builtins(model: object, *, is_published: bool = True) -> Any:
    """``model`` in the types that JSON has. Raises `TypeError` or `ValueError`."""
    if is_pydantic(type(model)):
        return _dump_pydantic(is_published, model)
    return msgspec.to_builtins(model, str_keys=True, enc_hook=partial(_dump_pydantic, is_published))


def _dump_pydantic(is_published: bool, model: Any) -> Any:
    kind: type = type(model)
    if not is_pydantic(kind):
        raise TypeError(f"Object of type {kind.__name__} is not JSON serializable")
    dump = model.__pydantic_serializer__.to_python
    dumped = dump(model, mode="json", by_alias=True, round_trip=True)
    if is_published and MASK in msgspec.json.encode(dumped):
        with suppress(Exception):  # a set of models, or the model's own serializer, may work only for JSON
            if not _has_secret(dump(model, round_trip=True)):
                return dumped
        _warn_of_mask(kind)
    return dumped


def _has_secret(value: object) -> bool:
    if isinstance(value, dict):
        return any(map(_has_secret, value.values()))
    if isinstance(value, list | tuple | set | frozenset | deque):
        return any(map(_has_secret, value))
    return hasattr(value, "get_secret_value")


@lru_cache(maxsize=TYPES_MAX)
def _warn_of_mask(kind: type) -> None:
    logging.getLogger("lanyinglog").warning(
        "a secret in %s is stored as asterisks, so no reader gets its value: exclude the field, or reveal it with a"
        " field_serializer",
        kind.__name__,
    )
