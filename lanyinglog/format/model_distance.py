"""Compares the JSON that a value would be written as with the JSON that it was read from."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from lanyinglog.format.model_aliases import KeyPath


class StoredDocument(NamedTuple):
    document: Any
    has_sets: bool
    """Whether the type has a set, whose items are written in any order."""

    def agrees_with(self, written: object) -> bool:
        return all(_agrees(ours, stored) for _, ours, stored in side_by_side(written, self.document, self.has_sets))

    def is_closer(self, written: object, *, than: object) -> bool:
        """Whether ``written`` is closer somewhere, and nowhere farther.

        Text that differs is never closer than other text. Its length would take a validator that damages encrypted
        text for one that decrypts it.
        """
        ours = self._distances(written)
        theirs = self._distances(than)
        places = ours.keys() & theirs.keys()
        if any(ours[place] > theirs[place] for place in places):
            return False
        return any(ours[place] < theirs[place] for place in places)

    def _distances(self, written: object) -> dict[KeyPath, float]:
        pairs = side_by_side(written, self.document, self.has_sets)
        return {place: _distance(ours, stored) for place, ours, stored in pairs}


def side_by_side(
    written: Any, stored: Any, has_sets: bool = False, place: KeyPath = ()
) -> Iterator[tuple[KeyPath, Any, Any]]:
    """Each place that two documents have, with what each has there."""
    yield place, written, stored
    keys: Iterable[str | int] = ()
    if isinstance(written, dict) and isinstance(stored, dict):
        keys = written.keys() & stored.keys()
    elif isinstance(written, list) and isinstance(stored, list):
        if has_sets and sorted(map(repr, written)) == sorted(map(repr, stored)):
            written = stored
        keys = range(min(len(written), len(stored)))
    for key in keys:
        yield from side_by_side(written[key], stored[key], has_sets, (*place, key))


def _agrees(written: Any, stored: Any) -> bool:
    """Further keys have a distance, but are no reason to read again: the producer's class may have more fields."""
    if isinstance(written, dict) and isinstance(stored, dict) and written.keys() <= stored.keys():
        return True
    return _distance(written, stored) == 0


def _distance(written: Any, stored: Any) -> float:
    """Of a container only the shape counts, because its items have distances of their own."""
    if isinstance(written, dict) and isinstance(stored, dict):
        return len(stored.keys() - written.keys())
    if isinstance(written, list) and isinstance(stored, list):
        return abs(len(written) - len(stored))
    if written == stored:
        return 0
    try:
        difference = abs(float(written) - float(stored))  # a conversion of units may round, or give text
    except (ValueError, TypeError, OverflowError):
        return math.inf
    if isinstance(stored, str):
        return max(difference, sys.float_info.min)  # "07" is not "7"
    return difference
