"""Tells whether msgspec, which knows nothing of pydantic, has misread a pydantic dataclass."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from typing import Any

from lanyinglog.format.model_aliases import NO_SCHEMAS, AliasKeys, AliasMap
from lanyinglog.format.models import to_builtins

IsRight = Callable[[Any, bytes], bool]
"""Whether the value that msgspec has read from a payload may be returned."""
MISREAD_BY_MSGSPEC = ("_alias'", "'bytes'", "'serialization'", "'ser_json_")
"""Words in a pydantic schema, for which msgspec may return a wrong value without an error."""


def check_of_msgspec(schema: Any) -> IsRight:
    """Compares values only where needed, because a right one may be written otherwise too, such as a set."""
    if not any(word in repr(schema) for word in MISREAD_BY_MSGSPEC):
        return lambda value, payload: True
    aliases = AliasMap(schema)
    if _has_two_forms(schema):
        by_names = aliases.alias_keys_by_names()
        return lambda value, payload: not _uses_alias(value, json.loads(payload), by_names)
    by_written_keys = aliases.alias_keys()
    return lambda value, payload: _agree(as_written(value), json.loads(payload), by_written_keys)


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
    if "serialization" in part or part.get("config", {}).get("ser_json_bytes") == "hex":  # its form is declared
        return False
    if kind in ("bytes", "json"):
        return True
    return any(_has_two_forms(child) for key, child in part.items() if key not in NO_SCHEMAS)


def _uses_alias(value: Any, document: object, by_names: AliasKeys) -> bool:
    """Whether ``document``, from which ``value`` was read, has a field under an alias at any depth."""
    if is_dataclass(value):
        value = {field.name: getattr(value, field.name, None) for field in fields(value)}
    if isinstance(value, dict) and isinstance(document, dict):
        if any(value.keys() <= names and not keys.isdisjoint(document) for names, keys in by_names.items()):
            return True
        if value.keys() & document.keys():
            return any(_uses_alias(value[key], document[key], by_names) for key in value.keys() & document.keys())
        # Keys that are not text have another form in JSON, but the same order.
        return _uses_alias(list(value.values()), list(document.values()), by_names)
    if isinstance(value, list | tuple | set | frozenset) and isinstance(document, list):
        return any(_uses_alias(item, part, by_names) for item, part in zip(value, document, strict=False))
    return False


def _agree(written: object, document: object, aliases: AliasKeys) -> bool:
    """Whether they are equal, except for fields that only one side of an object has."""
    if isinstance(written, dict) and isinstance(document, dict):
        if _may_have_lost_keys(frozenset(written), frozenset(document), aliases):
            return False
        return all(_agree(written[key], document[key], aliases) for key in written.keys() & document.keys())
    if isinstance(written, list) and isinstance(document, list) and len(written) == len(document):
        return all(_agree(ours, theirs, aliases) for ours, theirs in zip(written, document, strict=True))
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
