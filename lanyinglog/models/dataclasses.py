"""Reads a pydantic dataclass inside another type.

Released programs rely on how msgspec reads it: msgspec runs no validator, and a validator may change or refuse a value
that it has already converted. So msgspec gets the aliased fields under their names, and pydantic reads only what
msgspec can't.
"""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from typing import Any

from lanyinglog.models.aliases import AliasMap, MsgspecAliasMap, has_unusable_default, is_field_info
from lanyinglog.models.delegates import Decode
from lanyinglog.models.renaming import MsgspecRenaming, ReadAttempt, Renamed, warn_of_unread
from lanyinglog.models.schemas import Schema

_MISREAD_KEYS = ("now_op", "serialization", "serialization_alias", "tz_constraint", "validation_alias")


def is_misread_by_msgspec(dataclass: Any) -> bool:
    """Whether msgspec may refuse or misread what pydantic has written for this class."""
    _ = dataclass.__pydantic_validator__.validate_json  # completes a deferred class, which has no schema before
    schema = dict(dataclass.__pydantic_core_schema__)
    return AliasMap(schema).has_part(schema, _is_misread_part)


def _is_misread_part(part: Schema) -> bool:
    if part["type"] == "bytes" or any(key in part for key in _MISREAD_KEYS):
        return True
    if any(setting.startswith("ser_json_") for setting in part.get("config", ())):
        return True
    return part["type"] == "dataclass" and any(has_unusable_default(part["cls"], name) for name in part["fields"])


class DataclassReader:
    def __init__(self, with_msgspec: Decode, with_pydantic: Decode, schema: Schema) -> None:
        self._with_msgspec = with_msgspec
        self._with_pydantic = with_pydantic
        self._aliases = MsgspecAliasMap(schema)

    def decode(self, payload: bytes) -> Any:
        try:
            return self._decode_with_msgspec(payload)
        except (ValueError, TypeError, AttributeError) as error:  # `__post_init__` may use a `Field` for its default
            refusal = str(error)
        try:
            return self._with_pydantic(payload)
        except ValueError:
            raise
        except Exception as failure:  # a validator may fail in any way on a payload that is invalid
            raise ValueError(f"{refusal}; a validator has failed with {failure!r}") from failure

    def _decode_with_msgspec(self, payload: bytes) -> Any:
        if not self._aliases.may_have_unread_keys(payload):
            return self._decode_renamed(Renamed(payload, set()))
        first = MsgspecRenaming(self._aliases, ReadAttempt.FIRST).rename(payload)
        try:
            return self._decode_renamed(first)
        except ValueError:
            second = MsgspecRenaming(self._aliases, ReadAttempt.WITHOUT_CHANCE).rename(payload)
            if second.payload == first.payload:
                raise
            return self._decode_renamed(second)

    def _decode_renamed(self, renamed: Renamed) -> Any:
        value = self._with_msgspec(renamed.payload)
        _fill_defaults(value, visited=set())
        warn_of_unread(renamed.unread_fields, "make its class a BaseModel, or read the payload as a RootModel")
        return value


def _fill_defaults(value: object, visited: set[int]) -> None:
    """Replaces each `Field` that msgspec has left in ``value`` with its default, or raises `ValueError`."""
    if id(value) in visited:  # `__post_init__` may give a child a reference to its parent
        return
    visited.add(id(value))
    if isinstance(value, dict):
        for item in value.values():
            _fill_defaults(item, visited)
    elif isinstance(value, list | tuple):
        for item in value:
            _fill_defaults(item, visited)
    elif is_dataclass(value):
        for field in fields(value):
            content: Any = getattr(value, field.name, None)
            if is_field_info(content):
                object.__setattr__(value, field.name, _default_of(content, value))
            else:
                _fill_defaults(content, visited)


def _default_of(field_info: Any, owner: Any) -> object:
    if field_info.is_required():
        if field_info.exclude:  # no payload has this field, and programs read the others
            return field_info
        raise ValueError("a required field is missing")
    if getattr(field_info, "default_factory_takes_validated_data", False):
        return field_info.default_factory({field.name: getattr(owner, field.name, None) for field in fields(owner)})
    return field_info.get_default(call_default_factory=True)
