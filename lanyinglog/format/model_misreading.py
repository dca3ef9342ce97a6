"""Chooses the library that reads a pydantic dataclass inside another type.

Released programs rely on how msgspec reads it. msgspec also runs no validator, and a validator may change or refuse a
value that it has already converted. So pydantic reads only what msgspec refuses, or is shown to misread.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from functools import partial
from typing import Any

from lanyinglog.format.model_aliases import NO_SCHEMAS, SCALARS, AliasMap
from lanyinglog.format.model_distance import StoredDocument, side_by_side
from lanyinglog.format.model_rewriting import AliasedValue, aliased_values, under_names, with_decimals_as_text
from lanyinglog.format.models import to_builtins

Decode = Callable[[bytes], Any]
_SERIALIZERS = ("'serialization'", "'ser_json_")
MISREAD_BY_MSGSPEC = ("_alias'", "'bytes'", *_SERIALIZERS)
"""Words in a pydantic schema, for which msgspec may return a wrong value without an error."""


def dataclass_decoder(with_msgspec: Decode, with_pydantic: Decode, schema: Any) -> Decode:
    words = repr(schema)
    aliases = AliasMap(schema)
    if "'decimal'" in words:
        with_pydantic = partial(_decode_rewritten, with_pydantic, partial(with_decimals_as_text, aliases))
    if _has_two_forms(schema):
        with_aliases = partial(_decode_rewritten, with_msgspec, partial(under_names, aliases))
        checked = partial(_decode_checking_aliases, with_msgspec, with_aliases, aliases)
    else:
        checked = partial(_decode_checking_aliases, with_msgspec, _leave_to_pydantic, aliases)
        if any(word in words for word in _SERIALIZERS):
            has_sets = "'set'" in words or "'frozenset'" in words
            checked = partial(_decode_closest, checked, with_pydantic, has_sets)
    return partial(_decode_with_either, checked, with_pydantic)


def _has_two_forms(part: object) -> bool:
    """Whether a schema has a field that both libraries accept, and read differently: `bytes` as base64 or as text,
    `Json` as a value or as text, and `SkipValidation` with or without its type. A payload does not show its form."""
    if isinstance(part, list | tuple):
        return any(map(_has_two_forms, part))
    if not isinstance(part, dict):
        return False
    kind = part.get("type")
    if not isinstance(kind, str):  # fields by their names
        return any(map(_has_two_forms, part.values()))
    if kind == "model":  # only pydantic reads it
        return False
    if part.get("config", {}).get("ser_json_bytes") == "hex":  # msgspec would take that for base64
        return False
    if kind in ("bytes", "json"):
        return True
    if kind == "any":
        skipped = part.get("serialization", {}).get("schema")  # `SkipValidation` keeps the field's type only there
        return skipped is not None and skipped["type"] not in SCALARS  # JSON has those types itself
    children = [child for key, child in part.items() if key not in NO_SCHEMAS]
    children.append(part.get("serialization"))  # `PlainValidator` keeps the field's type only there
    return _has_two_forms(children)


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


def _leave_to_pydantic(payload: bytes) -> Any:
    """`_decode_with_either` catches the error, and shows it only if a validator fails."""
    raise ValueError("only pydantic reads its aliased fields")


def _decode_rewritten(decode: Decode, rewrite: Callable[[bytes], bytes], payload: bytes) -> Any:
    return decode(rewrite(payload))


def _decode_checking_aliases(with_msgspec: Decode, if_lost: Decode, aliases: AliasMap, payload: bytes) -> Any:
    """msgspec gives an aliased field its default, which is right only if the payload has just that."""
    value = with_msgspec(payload)
    if not aliases.may_be_used_in(payload):
        return value
    document = json.loads(payload)
    aliased = aliased_values(aliases, document)
    if not aliased:
        return value
    written_by_id = {id(stored): written for _, written, stored in side_by_side(_try_writing(value), document)}
    if all(_is_kept(one, written_by_id.get(id(one.owner))) for one in aliased):
        return value
    return if_lost(payload)


def _is_kept(aliased: AliasedValue, written_owner: object) -> bool:
    """Whether the stored value is the default that msgspec has given the field, as ``written_owner`` shows it."""
    field = aliased.field
    if not isinstance(written_owner, dict) or field.written not in written_owner:
        return False
    if field.validation_changes_default and aliased.source != (field.written,):  # it is input for the validator
        return False
    written = written_owner[field.written]
    if isinstance(field.schema.get("default"), Decimal):  # another program may store it as a number
        with suppress(InvalidOperation):
            return Decimal(str(written)) == Decimal(str(aliased.stored))
    return bool(written == aliased.stored)


def _decode_closest(with_msgspec: Decode, with_pydantic: Decode, has_sets: bool, payload: bytes) -> Any:
    """A validator may undo a serializer. Then pydantic's value, written again, is closer to the payload."""
    value = with_msgspec(payload)
    stored = StoredDocument(json.loads(payload), has_sets)
    written = _try_writing(value)
    if stored.agrees_with(written):
        return value
    try:
        validated = with_pydantic(payload)
    except Exception:  # a validator need not expect what another program has stored
        return value
    if stored.is_closer(_try_writing(validated), than=written):
        return validated
    return value


def _try_writing(value: object) -> Any:
    """`None` if a serializer fails, which may rely on a validator."""
    with suppress(ValueError, TypeError, AttributeError):
        return as_written(value)
    return None


def as_written(value: object) -> Any:
    """As in a publish, each item of a list or a dict is written by its own library."""
    if isinstance(value, list | tuple):
        return [as_written(item) for item in value]
    if isinstance(value, dict):
        keys = to_builtins(dict.fromkeys(value))
        return {key: as_written(item) for key, item in zip(keys, value.values(), strict=False)}
    return json.loads(json.dumps(to_builtins(value, is_published=False)))  # tuples become lists
