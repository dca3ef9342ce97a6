"""Resolves the start of a subscription to a seq, when it is given as a time or as the last N matching messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from msgspec import structs

from lanyinglog.errors import Trimmed
from lanyinglog.format.retention_rules import ANY_EXPIRY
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
        given = subscribe.filters if isinstance(subscribe, Subscribe) else subscribe.options.get("filters")
        filters = given or [">"]
        seq = await reader.seq_of_last(filters, value) or oldest_seq(reader, filters)
    else:
        return subscribe
    return structs.replace(subscribe, start=Start(Origin.SEQ, seq))


def oldest_seq(reader: ReadableLog, filters: Sequence[str]) -> int:
    """The seq before which retention has removed every message of ``filters``."""
    return max(reader.first_seq, reader.purged.rules.expiry(filters).floor + 1)


def with_expiry_accepted(subscribe: Subscribe, reader: ReadableLog) -> Subscribe:
    """Lets a subscription from the first or the last N messages accept that older ones have expired: it asks for those
    that remain. Call it before the start is resolved to a seq.
    """
    if subscribe.start.origin not in (Origin.FIRST, Origin.LAST):
        return subscribe
    return structs.replace(subscribe, accepted=max(subscribe.accepted or 0, reader.last_seq))


def first_wanted(reader: ReadableLog, subscribe: Subscribe) -> int:
    """The seq at which a subscription with a resolved start begins. That is later than it has asked for only if
    retention has removed all its messages between the two, and it does not accept any expiry.
    """
    start, filters = subscribe.start, subscribe.filters
    if start.origin is Origin.NEW:
        return reader.last_seq + 1
    if start.origin is Origin.FIRST:
        return oldest_seq(reader, filters)
    if (subscribe.accepted or 0) >= ANY_EXPIRY:
        return max(start.value, reader.first_seq)
    return max(start.value, oldest_seq(reader, filters))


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
