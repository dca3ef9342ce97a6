"""Keeps msgspec, which knows nothing of pydantic, from misreading a pydantic dataclass."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import partial
from itertools import chain, repeat
from typing import Any

import msgspec

from lanyinglog.format.model_aliases import NO_SCHEMAS, AliasKeys, AliasMap
from lanyinglog.format.models import to_builtins

Decode = Callable[[bytes], Any]
MISREAD_BY_MSGSPEC = ("_alias'", "'bytes'", "'serialization'", "'ser_json_")
"""Words in a pydantic schema, for which msgspec may return a wrong value without an error."""
_parse_exactly = msgspec.json.Decoder(float_hook=msgspec.Raw).decode  # a float would round a `Decimal`


def guarded(with_msgspec: Decode, schema: Any) -> Decode:
    """The result corrects a misreading, or raises `ValueError` for it.

    Values are compared only where that is needed, because a right one may be written otherwise too, such as a set.
    """
    if not any(word in repr(schema) for word in MISREAD_BY_MSGSPEC):
        return with_msgspec
    aliases = AliasMap(schema)
    if _has_two_forms(schema):
        return partial(_decode_under_names, with_msgspec, aliases)
    return partial(_decode_and_compare, with_msgspec, aliases.alias_keys())


def _has_two_forms(part: object) -> bool:
    """Whether a schema has a field that msgspec and pydantic write differently: `bytes` as base64 or as text, and
    `Json` as a value or as text. A payload does not show its form, and released programs rely on msgspec's."""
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
    children = [child for key, child in part.items() if key not in NO_SCHEMAS]
    children.append(part.get("serialization"))  # `SkipValidation` keeps the field's type only there
    return _has_two_forms(children)


def _decode_under_names(with_msgspec: Decode, aliases: AliasMap, payload: bytes) -> Any:
    """Reads again for each level of aliases, because only a value shows which class an object has."""
    value = with_msgspec(payload)
    document = _parse_exactly(payload)
    while (named := _under_names(value, document, aliases)) != document:
        document = named
        value = with_msgspec(msgspec.json.encode(document))
    return value


def _under_names(value: Any, document: Any, aliases: AliasMap) -> Any:
    """``document``, from which ``value`` was read, with each aliased field also under its name."""
    if is_dataclass(value) and isinstance(document, dict):
        contents = {field.name: getattr(value, field.name, None) for field in fields(value)}
        return aliases.under_names(_under_names(contents, document, aliases), type(value))
    if isinstance(value, dict) and isinstance(document, dict):
        if not all(isinstance(key, str) for key in value):  # such keys have another form in JSON, but the same order
            value = dict(zip(document, value.values(), strict=False))
        return {key: _under_names(value.get(key), part, aliases) for key, part in document.items()}
    if isinstance(value, list | tuple | set | frozenset) and isinstance(document, list):
        items = chain(value, repeat(None))  # a set may have fewer
        return [_under_names(item, part, aliases) for part, item in zip(document, items, strict=False)]
    return document


def _decode_and_compare(with_msgspec: Decode, aliases: AliasKeys, payload: bytes) -> Any:
    value = with_msgspec(payload)
    if not _agree(as_written(value), json.loads(payload), aliases):
        raise ValueError("pydantic would write another payload")
    return value


def _agree(written: object, document: object, aliases: AliasKeys) -> bool:
    """Whether they are equal, except for fields that only one side of an object has."""
    if isinstance(written, dict) and isinstance(document, dict):
        if _may_have_lost_keys(frozenset(written), frozenset(document), aliases):
            return False
        return all(_agree(written[key], document[key], aliases) for key in written.keys() & document.keys())
    if isinstance(written, list) and isinstance(document, list) and len(written) == len(document):
        return all(_agree(ours, theirs, aliases) for ours, theirs in zip(written, document, strict=True))
    if isinstance(written, str) and isinstance(document, int | float) and not isinstance(document, bool):
        with suppress(ValueError, OverflowError):  # another program may store a `Decimal` as a number
            return float(written) == float(document)
    return written == document


def _may_have_lost_keys(written: frozenset[str], given: frozenset[str], aliases: AliasKeys) -> bool:
    unread = given - written
    if not unread:
        return False
    if written in aliases:
        return not unread.isdisjoint(aliases[written])
    if written - given:  # msgspec may have read the keys of a dict otherwise
        return True
    return any(unread & keys for keys in aliases.values())  # a serializer has left fields out, so the class is unknown


def as_written(value: object) -> Any:
    """As in a publish, each item of a list or a dict is written by its own library."""
    if isinstance(value, list | tuple):
        return [as_written(item) for item in value]
    if isinstance(value, dict):
        keys = to_builtins(dict.fromkeys(value))
        return {key: as_written(item) for key, item in zip(keys, value.values(), strict=False)}
    return json.loads(json.dumps(to_builtins(value, is_published=False)))  # tuples become lists
