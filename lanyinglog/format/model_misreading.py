"""Chooses the library that reads a pydantic dataclass inside another type.

Released programs rely on how msgspec reads it. msgspec also runs no validator, which might change or refuse its own
output. So pydantic reads only what msgspec refuses, or is shown to misread.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from lanyinglog.format.model_aliases import NO_SCHEMAS, AliasMap
from lanyinglog.format.model_rewriting import Entry, aliased_entries, under_names, with_decimals_as_text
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
    with_names_only = partial(_decode_unless_alias_is_lost, with_msgspec, aliases)
    if _has_two_forms(schema):
        with_aliases = partial(_decode_rewritten, with_msgspec, partial(under_names, aliases))
        return partial(_decode_with_first, [with_names_only, with_aliases, with_pydantic])
    if any(word in words for word in _SERIALIZERS):
        with_closest = partial(_decode_closest, with_names_only, with_pydantic)
        return partial(_decode_with_first, [with_closest, with_pydantic])
    return partial(_decode_with_first, [with_names_only, with_pydantic])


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
        return "schema" in part.get("serialization", {})  # `SkipValidation` keeps the field's type only there
    children = [child for key, child in part.items() if key not in NO_SCHEMAS]
    children.append(part.get("serialization"))  # so does `PlainValidator`
    return _has_two_forms(children)


def _decode_with_first(decoders: Sequence[Decode], payload: bytes) -> Any:
    """Returns the first value, or raises the last decoder's error."""
    for decode in decoders[:-1]:
        # `__post_init__` may use a `Field` in place of its default.
        with suppress(ValueError, TypeError, AttributeError):
            return decode(payload)
    return decoders[-1](payload)


def _decode_rewritten(decode: Decode, rewrite: Callable[[bytes], bytes], payload: bytes) -> Any:
    return decode(rewrite(payload))


def _decode_unless_alias_is_lost(with_msgspec: Decode, aliases: AliasMap, payload: bytes) -> Any:
    """msgspec gives an aliased field its default, which is right only if the payload has just that."""
    value = with_msgspec(payload)
    if not aliases.may_be_used_in(payload):
        return value
    document = json.loads(payload)
    aliased = aliased_entries(aliases, document)
    if aliased and not aliased <= _reproduced(value, document):
        raise ValueError("an aliased field is lost")
    return value


def _decode_closest(with_msgspec: Decode, with_pydantic: Decode, payload: bytes) -> Any:
    """A validator may undo a serializer. Then pydantic's value is written more like the payload than msgspec's."""
    value = with_msgspec(payload)
    document = json.loads(payload)
    reproduced = _reproduced(value, document)
    if all((id(document), key) in reproduced for key in document):
        return value
    with suppress(Exception):  # a validator need not expect what another program has stored
        validated = with_pydantic(payload)
        if _reproduced(validated, document) > reproduced:
            return validated
    return value


def _reproduced(value: object, document: object) -> set[Entry]:
    """The entries of ``document``, at any depth, that a publish of ``value`` would have too."""
    try:
        written = as_written(value)
    except (ValueError, TypeError, AttributeError):
        return set()
    return set(_equal_entries(written, document))


def _equal_entries(written: Any, document: Any) -> Iterator[Entry]:
    keys: Iterable[str | int]
    if isinstance(written, dict) and isinstance(document, dict):
        keys = written.keys() & document.keys()
    elif isinstance(written, list) and isinstance(document, list):
        keys = range(min(len(written), len(document)))
    else:
        return
    for key in keys:
        if written[key] == document[key]:
            yield id(document), key
        yield from _equal_entries(written[key], document[key])


def as_written(value: object) -> Any:
    """As in a publish, each item of a list or a dict is written by its own library."""
    if isinstance(value, list | tuple):
        return [as_written(item) for item in value]
    if isinstance(value, dict):
        keys = to_builtins(dict.fromkeys(value))
        return {key: as_written(item) for key, item in zip(keys, value.values(), strict=False)}
    return json.loads(json.dumps(to_builtins(value, is_published=False)))  # tuples become lists
