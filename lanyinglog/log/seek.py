"""Resolves the start of a subscription to a seq, when it is given as a time or as the last N matching messages."""

from __future__ import annotations

from typing import TypeVar

from msgspec import structs

from lanyinglog.errors import Trimmed
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.wire.fetch import Fetch
from lanyinglog.wire.groups import Work
from lanyinglog.wire.requests import Origin, Start, Subscribe

T = TypeVar("T", bound=Subscribe | Work | Fetch)
NEEDS_SEEK = (Origin.TIME, Origin.LAST)
"""The kinds of start that have to be resolved to a seq."""


async def with_start_resolved(subscribe: T, reader: ReadableLog) -> T:
    origin, value = subscribe.start.origin, subscribe.start.value
    if origin is Origin.TIME:
        seq = await reader.seq_at_time(value)
    elif origin is Origin.LAST:
        filters = subscribe.filters if isinstance(subscribe, Subscribe) else subscribe.options.get("filters")
        seq = await reader.seq_of_last(filters or [">"], value) or reader.first_seq
    else:
        return subscribe
    return structs.replace(subscribe, start=Start(Origin.SEQ, seq))


def first_wanted(reader: ReadableLog, start: Start) -> int:
    """The seq at which a resolved ``start`` begins, never before the oldest retained message."""
    if start.origin is Origin.NEW:
        return reader.last_seq + 1
    return reader.first_seq if start.origin is Origin.FIRST else max(start.value, reader.first_seq)


def group_start(reader: ReadableLog, start: Start) -> int:
    """The seq at which a new group with a resolved ``start`` begins, or 0 for the oldest retained message."""
    if start.origin is Origin.NEW:
        return reader.last_seq + 1
    if start.origin is Origin.FIRST:
        return 0
    return start.value


def check_retained(reader: ReadableLog, start_seq: int) -> None:
    """Raises `Trimmed` if a group that starts at ``start_seq`` would lack messages which retention has removed."""
    if start_seq < reader.first_seq:
        message = f"retention has removed messages from that position on: the log begins at {reader.first_seq}"
        error = Trimmed(message, hint=str(reader.first_seq))
        error.advice = "to process the messages that remain, give the position first"
        raise error
