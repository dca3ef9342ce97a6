"""Chooses the library that reads a pydantic dataclass inside another type.

Released programs rely on how msgspec reads it. msgspec also runs no validator, and a validator may change or refuse a
value that it has already converted. So pydantic reads only what msgspec refuses, or is shown to misread.

1. msgspec reads the stored bytes first.
2. A check of its value neither changes that value nor fails the read. Serializers get a copy.
3. If msgspec has missed an aliased field, it reads again with that field under its name, so the other fields keep their
   values. The exception is input for a validator, which leaves the whole dataclass to pydantic.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from decimal import Decimal, InvalidOperation
from functools import partial
from typing import Any

from lanyinglog.format.model_aliases import AliasMap
from lanyinglog.format.model_defaults import is_default
from lanyinglog.format.model_delegates import Decode
from lanyinglog.format.model_distance import StoredDocument, side_by_side
from lanyinglog.format.model_rewriting import AliasedValue, aliased_values, under_names, with_decimals_as_text
from lanyinglog.format.model_schemas import has_two_forms, has_validator
from lanyinglog.format.models import to_builtins

_SERIALIZERS = ("'serialization'", "'ser_json_")
MISREAD_BY_MSGSPEC = ("_alias'", "'bytes'", *_SERIALIZERS)
"""Words in a pydantic schema, for which msgspec may return a wrong value without an error."""


def dataclass_decoder(with_msgspec: Decode, with_pydantic: Decode, schema: Any) -> Decode:
    words = repr(schema)
    aliases = AliasMap(schema)
    if "'decimal'" in words:
        with_pydantic = partial(_decode_rewritten, with_pydantic, partial(with_decimals_as_text, aliases))
    may_validate = not has_two_forms(schema)
    checked = partial(_decode_checking_aliases, with_msgspec, aliases, may_validate=may_validate)
    if may_validate and _may_undo_serializer(schema):
        has_sets = "'set'" in words or "'frozenset'" in words
        checked = partial(_decode_closest, checked, with_pydantic, has_sets)
    return partial(_decode_with_either, checked, with_pydantic)


def _may_undo_serializer(schema: object) -> bool:
    words = repr(schema)
    if "'ser_json_" in words:
        return True
    return "'serialization'" in words and has_validator(schema)


def _decode_with_either(with_msgspec: Decode, with_pydantic: Decode, payload: bytes) -> Any:
    try:
        return with_msgspec(payload)
    except (ValueError, TypeError, AttributeError) as error:  # `__post_init__` may use a `Field` for its default
        refusal = str(error)
    try:
        return with_pydantic(payload)
    except ValueError:
        raise
    except Exception as failure:  # a validator may fail in any way on a payload that is invalid
        raise ValueError(f"{refusal}; a validator has failed with {failure!r}") from failure


def _decode_rewritten(decode: Decode, rewrite: Callable[[bytes], bytes], payload: bytes) -> Any:
    return decode(rewrite(payload))


def _decode_checking_aliases(with_msgspec: Decode, aliases: AliasMap, payload: bytes, *, may_validate: bool) -> Any:
    value = with_msgspec(payload)
    try:
        missed = _missed_values(value, aliases, payload)
    except (ValueError, RecursionError):  # msgspec takes longer numbers and deeper nesting than the check
        return value
    if not missed:
        return value
    if may_validate and any(map(_is_validator_input, missed)):
        raise ValueError("only pydantic reads its aliased fields")  # `_decode_with_either` then calls pydantic
    return with_msgspec(under_names(aliases, payload))


def _missed_values(value: object, aliases: AliasMap, payload: bytes) -> list[AliasedValue]:
    """msgspec gives an aliased field its default, which is right only if the payload has just that."""
    if not aliases.may_be_used_in(payload):
        return []
    document = _parse_leniently(payload)
    found = aliased_values(aliases, document)
    if not found:
        return []
    written_by_id = {id(stored): written for _, written, stored in side_by_side(_try_writing(value), document)}
    return [aliased for aliased in found if not _is_kept(aliased, written_by_id.get(id(aliased.owner)))]


def _parse_leniently(payload: bytes) -> Any:
    """msgspec does not check the text under a key that it skips."""
    return json.loads(payload.decode(errors="replace"))


def _is_validator_input(aliased: AliasedValue) -> bool:
    """No publish writes a key that is only a validation alias, so no validator has seen the value there."""
    return aliased.source != (aliased.field.written,) and has_validator(aliased.field.schema)


def _validates_to_other_than_default(aliased: AliasedValue) -> bool:
    schema = aliased.field.schema
    with suppress(Exception):  # the validator may refuse the default, or need the other fields
        validated = sys.modules["pydantic_core"].SchemaValidator(schema).validate_json(json.dumps(aliased.stored))
        if "default" in schema:
            return bool(validated != schema["default"])
        return not is_default(as_written(validated), schema)
    return False


def _is_kept(aliased: AliasedValue, written_owner: object) -> bool:
    """Whether the stored value is the default that msgspec has given the field, as ``written_owner`` shows it."""
    field = aliased.field
    if _is_validator_input(aliased) and _validates_to_other_than_default(aliased):
        return False
    if not isinstance(written_owner, dict) or field.written not in written_owner:
        return field.name not in aliased.owner and is_default(aliased.stored, field.schema)
    written = written_owner[field.written]
    if isinstance(field.schema.get("default"), Decimal):  # another program may store it as a number
        with suppress(InvalidOperation):
            return Decimal(str(written)) == Decimal(str(aliased.stored))
    return bool(written == aliased.stored)


def _decode_closest(with_msgspec: Decode, with_pydantic: Decode, has_sets: bool, payload: bytes) -> Any:
    """A validator may undo a serializer. Then pydantic's value, written again, is closer to the payload."""
    value = with_msgspec(payload)
    with suppress(Exception):  # a validator may fail in any way, and the check has lower limits than msgspec
        stored = StoredDocument(_parse_leniently(payload), has_sets)
        written = _try_writing(value)
        if stored.agrees_with(written):
            return value
        validated = with_pydantic(payload)
        if stored.is_closer(_try_writing(validated), than=written):
            return validated
    return value


def _try_writing(value: object) -> Any:
    """`None` if ``value`` can't be copied, or if a serializer fails, which may rely on a validator."""
    with suppress(Exception):
        return as_written(deepcopy(value))  # a serializer may change its argument
    return None


def as_written(value: object) -> Any:
    """As in a publish, each item of a list or a dict is written by its own library."""
    if isinstance(value, list | tuple):
        return [as_written(item) for item in value]
    if isinstance(value, dict):
        keys = to_builtins(dict.fromkeys(value))
        return {key: as_written(item) for key, item in zip(keys, value.values(), strict=False)}
    return json.loads(json.dumps(to_builtins(value, is_published=False)))  # tuples become lists
