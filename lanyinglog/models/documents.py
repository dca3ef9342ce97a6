"""Parses, changes and writes a JSON document, and keeps each number as it was stored."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import msgspec

KeyPath = tuple[str | int, ...]
ABSENT = object()


class _StoredFloat(float):
    """A float that keeps its stored text, because a `Decimal` can have more digits than a float."""

    def __init__(self, text: str) -> None:
        self.text = text


def parse(text: str) -> Any:
    return json.loads(text, parse_float=_StoredFloat, parse_constant=_StoredFloat)


def write(document: object) -> bytes:
    return msgspec.json.encode(document, enc_hook=lambda number: msgspec.Raw(number.text))


def value_at(value: Any, path: KeyPath) -> Any:
    """Returns what ``value`` has at ``path``, or `ABSENT` if it has nothing there."""
    for step in path:
        if not isinstance(value, dict | list):
            return ABSENT
        try:
            value = value[step]  # type: ignore[index]  # a list refuses a key with `TypeError`
        except (LookupError, TypeError):
            return ABSENT
    return value


def with_values(container: dict[str, Any], values: dict[KeyPath, Any]) -> dict[str, Any]:
    """A copy of ``container`` that has each of ``values`` at its path."""
    for path, value in _with_forward_indexes(values):
        container = _with_value(container, path, value)
    return container


def _with_forward_indexes(values: dict[KeyPath, Any]) -> Iterator[tuple[KeyPath, Any]]:
    """Yields each path and value, with negative indexes made positive. That places what is read from the end of a new
    list behind what is read from its start.
    """
    for path, value in values.items():
        steps = list(path)
        for depth, step in enumerate(path):
            if isinstance(step, int) and step < 0:
                siblings = [other[depth] for other in values if other[:depth] == path[:depth] and other[depth:]]
                indexes = [index for index in siblings if isinstance(index, int)]
                length = max(-1, *indexes) + 1 - min(indexes)
                steps[depth] = length + step
        yield tuple(steps), value


def _with_value(container: Any, path: KeyPath, value: object) -> Any:
    if not path:
        return value
    step = path[0]
    inner = _with_value(value_at(container, (step,)), path[1:], value)
    if isinstance(step, str):
        if not isinstance(container, dict):
            container = {}
        return container | {step: inner}
    if not isinstance(container, list):
        container = []
    items = container + [None] * (step + 1 - len(container))
    items[step] = inner
    return items
