"""Reads JSON as an application's own type, so that what `encoding` has written comes back equal.

Each part of a type is read by the library that wrote it. msgspec reads the whole, and hands back pydantic's types and
the unions that it can't tell apart. pydantic is never imported: a program that has its types has loaded it.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import lru_cache, partial
from types import UnionType
from typing import Annotated, Any, Literal, NewType, Union, get_args, get_origin

import msgspec

from lanyinglog.models.aliases import AliasMap
from lanyinglog.models.dataclasses import DataclassReader, is_misread_by_msgspec
from lanyinglog.models.delegates import Decode, Delegate, decoder_with_delegates, delegate_to
from lanyinglog.models.encoding import TYPES_MAX, is_pydantic, to_builtins
from lanyinglog.models.renaming import ReadAttempt, Renamed, Renaming, warn_of_unread
from lanyinglog.models.schemas import pydantic_core
from lanyinglog.models.sqlmodel_rows import is_table_class, row_reader

_UNEXPECTED_INPUT = (AttributeError, LookupError, TypeError)
"""How a validator fails on a value that it was not written for. pydantic does not catch these."""
_REMEDY = "add that key to its validation_alias, with AliasChoices"


def decode_model(payload: bytes, kind: Any) -> Any:
    """Returns ``payload`` as a ``kind``. Raises `ValueError` unless it is a valid one."""
    is_text_enum = isinstance(kind, type) and issubclass(kind, Enum) and issubclass(kind, str)
    if is_text_enum and not payload.startswith(b'"'):  # as a payload it is text, which has no quotes
        return kind(payload.decode())
    return _decoder_of(kind)(payload)


def _decoder_of(kind: Any) -> Decode:
    if isinstance(kind, type):
        return _cached_decoder(kind, getattr(kind, "__pydantic_validator__", None))
    try:
        hash(kind)
    except TypeError:  # `Annotated` takes any object
        return _new_decoder(kind)
    return _cached_decoder(kind, repr(kind))


@lru_cache(maxsize=TYPES_MAX)
def _cached_decoder(kind: Any, version: object) -> Decode:
    """Returns the cached decoder of ``kind``.

    ``version`` tells equal types apart: the order of a union decides a tie, and `model_rebuild` changes a model.
    """
    return _new_decoder(kind)


def _new_decoder(kind: Any) -> Decode:
    if is_pydantic(kind):
        validate = kind.__pydantic_validator__.validate_json  # first, because it completes a deferred model
        if is_table_class(kind):
            validate = row_reader(kind)
        return partial(_decode_pydantic, validate, AliasMap(kind.__pydantic_core_schema__))
    try:
        return _delegating_decoder(kind)
    except TypeError as unsupported:  # such as a dataclass with a union of models in a field
        pydantic = sys.modules.get("pydantic")
        if pydantic is None or not hasattr(pydantic, "TypeAdapter"):
            raise
        try:
            # msgspec has written the whole, and so its bytes as base64. pydantic takes no settings for a dataclass.
            return _adapter_decoder(NewType("Whole", kind), {"val_json_bytes": "base64"})
        except pydantic.PydanticUserError:
            raise unsupported from None


def _adapter_decoder(kind: Any, config: dict[str, str] | None = None) -> Decode:
    adapter = sys.modules["pydantic"].TypeAdapter(kind, config=config)
    return partial(_decode_pydantic, adapter.validate_json, AliasMap(adapter.core_schema))


def _msgspec_decoder(kind: Any) -> Decode:
    return msgspec.json.Decoder(kind, dec_hook=_decode_part).decode


def _delegating_decoder(kind: Any) -> Decode:
    delegated = _with_delegates(kind)
    if delegated is kind:
        return _msgspec_decoder(kind)
    return decoder_with_delegates(delegated, _decode_part)


def _msgspec_supports(kind: Any) -> bool:
    try:
        _msgspec_decoder(kind)
    except TypeError:
        return False
    return True


def _dataclass_delegate(kind: Any) -> Delegate | None:
    """Returns a delegate that reads ``kind`` if it is a pydantic dataclass, or a generic one with arguments, that needs
    pydantic. Otherwise it returns `None`.
    """
    dataclass = get_origin(kind) or kind
    if not (is_pydantic(dataclass) and is_dataclass(dataclass)):
        return None
    try:
        if not is_misread_by_msgspec(dataclass):
            return None
        with_pydantic = _adapter_decoder(kind)  # `_decoder_of` would read a standard subclass as its pydantic base
        schema = dict(sys.modules["pydantic"].TypeAdapter(kind).core_schema)  # a deferred one is only a placeholder
    except Exception:  # pydantic can't build the type, as with an argument that only msgspec reads
        return None
    with_msgspec = partial(msgspec.json.decode, type=kind, dec_hook=_decode_part)
    return delegate_to(DataclassReader(with_msgspec, with_pydantic, schema).decode)


def _discriminator_delegate(kind: Any) -> Delegate | None:
    """Returns a delegate that reads ``kind`` if it is a union with a discriminator of pydantic's, which then selects
    the member. Otherwise it returns `None`.
    """
    if get_origin(kind) is not Annotated:
        return None
    union, *notes = get_args(kind)
    if all(getattr(note, "discriminator", None) is None for note in notes):
        return None
    try:
        discriminating = _adapter_decoder(kind, {"val_json_bytes": "base64"})  # as msgspec writes a dataclass's bytes
    except Exception:  # pydantic can't build the type, as with a member that is a `Struct`
        return None
    return delegate_to(partial(_decode_discriminated, discriminating, _decoder_of(union)))


def _decode_discriminated(discriminating: Decode, without_discriminator: Decode, payload: bytes) -> Any:
    try:
        return discriminating(payload)
    except (ValueError, *_UNEXPECTED_INPUT):  # released programs rely on reading a payload that lacks its tag
        return without_discriminator(payload)


def _with_delegates(kind: Any) -> Any:
    delegate = _dataclass_delegate(kind) or _discriminator_delegate(kind)
    if delegate is not None:
        return delegate
    origin = get_origin(kind)
    if origin in (None, Literal):
        return kind
    has_fields = is_dataclass(origin) or hasattr(origin, "__struct_fields__")
    if has_fields and not is_pydantic(origin):  # msgspec has written the pydantic dataclasses in it
        return kind
    arguments = get_args(kind)
    if origin is Annotated:
        delegated = (_with_delegates(arguments[0]), *arguments[1:])
    else:
        delegated = tuple(map(_with_delegates, arguments))
    if origin in (Union, UnionType):
        return _union_with_delegates(kind, delegated)
    if delegated == arguments:
        return kind
    return origin[delegated]


def _union_with_delegates(kind: Any, delegated: tuple[Any, ...]) -> Any:
    members = get_args(kind)
    with suppress(TypeError):
        union = Union[delegated]  # type: ignore[valid-type]  # noqa: UP007
        if _msgspec_supports(union):
            return kind if delegated == members else union
    if not _msgspec_supports(kind):
        return delegate_to(partial(_decode_union, [_decoder_of(member) for member in members]))
    # Released programs rely on how msgspec reads the members, and on its choice among numbers.
    decode_container = partial(_decode_first, [_delegating_decoder(member) for member in members])
    return delegate_to(partial(_decode_by_shape, decode_container, _msgspec_decoder(kind)))


def _decode_by_shape(decode_container: Decode, decode_scalar: Decode, payload: bytes) -> Any:
    if payload.startswith((b"{", b"[")):
        return decode_container(payload)
    return decode_scalar(payload)


def _decode_first(members: Sequence[Decode], payload: bytes) -> Any:
    """Returns the result of the first of ``members`` that can read ``payload``. It is for a union that msgspec
    supports, in which at most one member can read a container.
    """
    problems = []
    for decode in members:
        try:
            return decode(payload)
        except ValueError as error:
            problems.append(str(error))
    raise ValueError("; or ".join(problems))


def _decode_part(kind: Any, parsed: object) -> Any:
    if not is_pydantic(kind):
        raise TypeError(f"{kind!r} is no dataclass, Enum or model")
    return _decoder_of(kind)(msgspec.json.encode(parsed))  # a strict model takes a date as text only from JSON


def _decode_pydantic(validate: Decode, aliases: AliasMap, payload: bytes) -> Any:
    if not aliases.may_have_unread_keys(payload):
        return validate(payload)
    first = Renaming(aliases, ReadAttempt.FIRST).rename(payload)
    try:
        return _validate_renamed(validate, payload, first)
    except ValueError as refusal:
        if _comes_from_validator(refusal):  # a repeated order must not come back as another member
            warn_of_unread(first.unread_fields, _REMEDY)
            raise
        for attempt in (ReadAttempt.WITHOUT_CHANCE, ReadAttempt.ALL):
            renamed = Renaming(aliases, attempt).rename(payload)
            if renamed.payload == first.payload:
                continue
            try:
                return _validate_renamed(validate, payload, renamed)
            except Exception as failure:  # it may only say that a validator has seen the payload before
                refusal.__cause__ = failure
        raise


def _validate_renamed(validate: Decode, payload: bytes, renamed: Renamed) -> Any:
    try:
        value = validate(renamed.payload)
    except _UNEXPECTED_INPUT as failure:
        if renamed.payload is payload:
            raise
        raise ValueError(f"a validator has failed with {failure!r}") from failure
    warn_of_unread(renamed.unread_fields, _REMEDY)
    return value


def _comes_from_validator(refusal: ValueError) -> bool:
    """Whether a validator of the application has caused ``refusal``. False if only pydantic's own checks of keys, types
    and constraints have failed.
    """
    core = pydantic_core()
    if not isinstance(refusal, core.ValidationError):
        return True
    own_checks = set(get_args(core.core_schema.ErrorType)) - {"value_error", "assertion_error"}
    return any(error["type"] not in own_checks for error in refusal.errors())


def _decode_union(members: Sequence[Decode], payload: bytes) -> Any:
    """Returns the first member that would be written as ``payload``, or else the one that keeps most of its values."""
    document = json.loads(payload)
    candidates = []
    problems = []
    for decode in members:
        try:
            value = decode(payload)
        except ValueError as error:
            problems.append(str(error))
            continue
        except _UNEXPECTED_INPUT as failure:
            problems.append(f"a validator has failed with {failure!r}")
            continue
        try:
            written = _as_written(value)
        except (ValueError, TypeError, AttributeError):  # pydantic can't write binary bytes, or a field that is unset
            candidates.append((0, value))
            continue
        # msgspec leaves a dataclass's default in its class, and then does not write it.
        has_defaults = is_dataclass(value) and isinstance(written, dict) and len(fields(value)) > len(written)
        if written == document and not has_defaults:
            return value
        fields_set = len(getattr(value, "model_fields_set", ()))  # these include fields under validation aliases
        candidates.append((max(fields_set, _count_shared(written, document)), value))
    if not candidates:
        raise ValueError("; or ".join(problems))
    return max(candidates, key=lambda candidate: candidate[0])[1]


def _count_shared(written: object, document: object) -> int:
    """Counts the keys that both have, at any depth, less each null that has become a default."""
    if document is None and written is not None:
        return -1
    if isinstance(written, dict) and isinstance(document, dict):
        return sum(1 + _count_shared(written[key], document[key]) for key in written.keys() & document.keys())
    if isinstance(written, list) and isinstance(document, list):
        return sum(map(_count_shared, written, document))
    return 0


def _as_written(value: object) -> Any:
    """Returns ``value`` as the JSON document that a publish would write. As in a publish, each item of a list or a dict
    is written by its own library.
    """
    if isinstance(value, list | tuple):
        return [_as_written(item) for item in value]
    if isinstance(value, dict):
        keys = to_builtins(dict.fromkeys(value))
        return {key: _as_written(item) for key, item in zip(keys, value.values(), strict=False)}
    return json.loads(json.dumps(to_builtins(value, is_published=False)))  # tuples become lists
