"""Runs the program's code in the arguments of a blocking call, before they go to the client's thread.

A lazy iterable, like a QuerySet, needs the caller's database transaction, and a model's serializer may read the
caller's language or time zone. An invalid argument is passed on as it is, so that the async client reports it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from lanyinglog.errors import BadRequest
from lanyinglog.format.content import serialized
from lanyinglog.models.encoding import is_model, to_builtins
from lanyinglog.models.sets import SetItems, map_sets
from lanyinglog.text.values import is_data_frame

_PLAIN = frozenset({bytes, str, int, float, bool, type(None)})


def reader_for(parameter: str) -> Callable[[Any], object]:
    """Returns the function that reads the argument for ``parameter``, which means the same in every blocking call.

    The argument itself does not tell: a single payload, such as a model of pydantic, may be iterable too.
    """
    match parameter:
        case "payload":
            return serialized
        case "messages" | "identified_by":
            return _read_messages
        case "conditions" | "devices" | "keys" | "members" | "memberships" | "users":
            return _read_many
        case _:
            return read_any


def read_any(argument: object) -> object:
    """Returns ``argument``, as a list if it is an iterator, and without models if it is a mapping."""
    if type(argument) in _PLAIN:
        return argument
    if isinstance(argument, Iterator):
        return list(argument)
    if not isinstance(argument, Mapping):
        return argument
    try:
        return _without_models(argument)
    except (TypeError, ValueError, RecursionError) as error:
        raise BadRequest(f"an argument can't be encoded as JSON: {error}") from None


def _without_models(value: object) -> object:
    if type(value) in _PLAIN:
        return value
    if isinstance(value, Mapping):
        return {name: _without_models(item) for name, item in value.items()}
    if type(value) is list or type(value) is tuple:
        return type(value)(map(_without_models, value))
    if is_model(value):
        return map_sets(value, to_builtins(value), SetItems)  # an idempotency key ignores their order
    return value


def _is_many(argument: object) -> bool:
    if not isinstance(argument, Iterable) or isinstance(argument, str | bytes | bytearray | Mapping):
        return False
    return not is_data_frame(argument)


def _read_many(argument: Any) -> Any:
    if isinstance(argument, list | tuple) or not _is_many(argument):
        return argument
    return list(argument)


def _read_messages(argument: Any) -> object:
    if not _is_many(argument):
        return argument
    return list(map(_read_message, argument))


def _read_message(message: Any) -> object:
    if not isinstance(message, (tuple, list)) or len(message) < 2 or isinstance(message[1], (bytes, str)):
        return message
    return message[0], serialized(message[1]), *message[2:]
