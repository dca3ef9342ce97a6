"""Gives named tuples such as `Message` and `Ack` the attribute ``log``, without making them longer.

Programs unpack these tuples, so a new field would break them. Instead each log has a subclass, whose ``log`` is a class
attribute. That also costs nothing for each message.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, TypeVar, cast

MAIN = "main"
"""The log that every cluster has. It stores all topics that no other log has."""
T = TypeVar("T", bound=tuple[Any, ...])


def in_log(kind: type[T], log: str) -> type[T]:
    """The subclass of ``kind`` for values of ``log``, or ``kind`` itself for main."""
    return kind if log == MAIN else cast("type[T]", _subclass(kind, log))


@lru_cache(maxsize=256)
def _subclass(kind: Any, log: str) -> type:
    def reduce(self: tuple[Any, ...]) -> tuple[Any, ...]:  # pickle can't find the subclass by its name
        return _unpickle, (kind, log, tuple(self))

    members = {"__slots__": (), "__module__": kind.__module__, "__reduce__": reduce, "log": log}
    return type(kind.__name__, (kind,), members)


def _unpickle(kind: Any, log: str, values: tuple[Any, ...]) -> Any:
    return in_log(kind, log)._make(values)
