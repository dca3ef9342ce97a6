"""Binary search over the records of a log, for the entry with a seq or the first message at or after a time.

It works with any ``record`` function that answers for 1 to ``applied``. Records without messages can be anywhere, and
their seq and timestamp are only bounds.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable

from lanyinglog.store.types import EntryRecord

Records = Callable[[int], EntryRecord]


def find_seq(record: Records, first: int, applied: int, seq: int) -> int | None:
    """The index of the entry that has the message ``seq``, or None."""
    # The first record that ends after seq is never an empty one, because empty ones end where the one before did.
    index = first_where(record, first, applied, lambda candidate: candidate.first_seq + candidate.count > seq)
    if index > applied or record(index).first_seq > seq:
        return None
    return index


def find_time(record: Records, first: int, applied: int, timestamp: int) -> int | None:
    """The index of the first entry with a message at or after ``timestamp`` (ns); None if there is none."""
    index = first_where(record, first, applied, lambda candidate: candidate.timestamp >= timestamp)
    if first > applied:
        return None
    if index > applied:
        newest = record(applied)
        next_seq = newest.first_seq + newest.count
    else:
        next_seq = record(index).first_seq
    # Messages that began before the time may go on beyond it.
    before = find_seq(record, first, applied, next_seq - 1)
    if before is not None:
        straddling = record(before)
        if straddling.timestamp + straddling.count > timestamp:
            return before
    return find_seq(record, first, applied, next_seq)


def first_where(record: Records, low: int, high: int, holds: Callable[[EntryRecord], bool]) -> int:
    """The first index from ``low`` to ``high`` whose record ``holds``, or ``high + 1``. All later records must hold
    too."""
    return low + bisect_left(range(low, high + 1), True, key=lambda index: holds(record(index)))
