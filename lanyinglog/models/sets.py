"""Finds the arrays in a payload's JSON that were sets, whose order differs between processes.

JSON does not say which they are, so the JSON is compared with the objects that it was made from. Where the two have
different shapes, as after a custom serializer, the JSON is left as it is.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any

import msgspec

from lanyinglog.models.encoding import field_value, is_pydantic


class SetItems(list[Any]):
    """The items of a set that has been converted to the types of JSON."""

    __slots__ = ()


def map_sets(value: Any, dumped: Any, convert: Callable[[list[Any]], list[Any]]) -> Any:
    """Returns ``dumped``, the JSON of ``value``, with ``convert`` applied to each array that was a set."""
    if not isinstance(dumped, (dict, list, tuple)):
        return dumped
    if isinstance(value, Enum):
        return map_sets(value.value, dumped, convert)
    if getattr(type(value), "__pydantic_root_model__", False):
        return map_sets(value.root, dumped, convert)
    if isinstance(dumped, dict):
        parts = _parts_by_name(value, dumped)
        return {name: map_sets(parts.get(name), item, convert) for name, item in dumped.items()}
    originals = _parts_in_order(value, len(dumped))
    if len(originals) != len(dumped):
        originals = [None] * len(dumped)
    items = [map_sets(original, item, convert) for original, item in zip(originals, dumped, strict=True)]
    if isinstance(value, (set, frozenset, SetItems)):
        return convert(items)
    return items


def _parts_in_order(value: Any, length: int) -> list[Any]:
    """The parts of a ``value`` that is written as an array of ``length`` items."""
    if isinstance(value, (list, tuple, set, frozenset, deque)):
        return list(value)
    if not isinstance(value, msgspec.Struct):
        return []
    parts = list(msgspec.structs.astuple(value))
    tag = value.__struct_config__.tag
    if tag is not None:
        parts.insert(0, tag)
    return parts[:length]  # defaults at the end may be omitted


def _parts_by_name(value: Any, dumped: Mapping[str, Any]) -> Mapping[str, Any]:
    """The parts of a ``value`` that is written as the object ``dumped``, by the names that they have there."""
    kind: Any = type(value)
    if isinstance(value, Mapping):
        if len(value) != len(dumped):
            return value
        return dict(zip(dumped, value.values(), strict=True))  # keys that are not text have been converted
    if isinstance(value, msgspec.Struct):
        return dict(zip(kind.__struct_encode_fields__, msgspec.structs.astuple(value), strict=True))
    if is_pydantic(kind):
        parts = dict(getattr(value, "__pydantic_extra__", None) or {})
        for name, field in kind.__pydantic_fields__.items():
            if not field.exclude:
                parts[field.serialization_alias or field.alias or name] = field_value(value, name)
        return parts
    if is_dataclass(kind):
        return {field.name: getattr(value, field.name, None) for field in fields(value)}
    return {}
