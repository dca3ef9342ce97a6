"""Counts on the order in which jobs start.

A job's *number* is its rank in the log, and its *place* is its rank among the starts. ``starts`` has the numbers by
place, and ``keys`` has the keys by number.
"""

from __future__ import annotations

from collections.abc import Sequence


def out_of_order(starts: Sequence[int], keys: Sequence[str | None]) -> int:
    """How many jobs started after a later one of their key. The jobs without a key count as one key."""
    overtaken = 0
    newest_of_key: dict[str | None, int] = {}
    for number in starts:
        key = keys[number]
        if number < newest_of_key.get(key, 0):
            overtaken += 1
        else:
            newest_of_key[key] = number
    return overtaken


def longest_wait(starts: Sequence[int], keys: Sequence[str | None], key: str) -> int:
    """The most jobs of other keys that started in a row while ``key`` had a job in the backlog."""
    longest = 0
    waited = 0
    for number in starts:
        if keys[number] == key:
            longest = max(longest, waited)
            waited = 0
        else:
            waited += 1
    return longest


def longest_delay(starts: Sequence[int], keys: Sequence[str | None], key: str) -> int:
    """The most places by which a job of ``key`` started later than it would have in the order of the log."""
    delays = [place - number for place, number in enumerate(starts) if keys[number] == key]
    return max(0, *delays)
