"""Timers: rows that the clock turns into messages when they are due. Their keys sort by due time.

A timer fires exactly once, and never early by the clock of the pusher that fires it, except for
`pusher.early_retries` and `fire_tick`. Setting the same message for the same millisecond twice makes one timer.
"""

from __future__ import annotations

import math
from hashlib import sha256
from typing import Annotated

from msgspec import Meta, Struct

from lanyinglog.format.tables import Row, check_table, encode_key, table_of
from lanyinglog.format.topics import check_topic
from lanyinglog.push.names import TICK_TOPIC, TIMERS_TABLE, WAKEUPS_TABLE, WAKEUPS_TOPIC
from lanyinglog.push.rows import MALFORMED, decode, encode_json, flaw_of
from lanyinglog.push.transaction import Changes, PushMessage

_DUE_DIGITS = 14

TimerKey = Annotated[str, Meta(pattern=r"\A[0-9]{14}\.[0-9a-f]{24}\Z")]


class Timer(Struct, kw_only=True):
    """The row of a timer: the message to publish, as text."""

    topic: str
    key: str | None = None
    payload: str


class _FireTick(Struct):
    fire: TimerKey


def timer_key(at: float, message: PushMessage) -> str:
    digest = sha256(b"\0".join((message.topic.encode(), message.key or b"", message.payload))).hexdigest()
    return f"{math.ceil(at * 1_000):0{_DUE_DIGITS}d}.{digest[:24]}"


def key_before(at: float) -> str:
    """Returns a key that sorts before the keys of all timers for the time ``at``, and after those of earlier ones."""
    return f"{math.ceil(at * 1_000):0{_DUE_DIGITS}d}"


def set_timer(changes: Changes, at: float, message: PushMessage, table: str = TIMERS_TABLE) -> str:
    """Adds a timer that publishes ``message`` at the time ``at``, and returns its key. The message must be text of at
    most 120 KiB, for a topic or table of push.
    """
    key, row_key = None if message.key is None else message.key.decode(), timer_key(at, message)
    changes.put(table, row_key, Timer(topic=message.topic, key=key, payload=message.payload.decode()))
    return row_key


def cancel_timer(changes: Changes, at: float, message: PushMessage) -> None:
    """Deletes the timer that `set_timer` made of the same arguments. It may be firing right now."""
    changes.delete(TIMERS_TABLE, timer_key(at, message))


def fire_tick(table: str, key: str) -> PushMessage:
    """Returns the tick that has the clock of ``table`` fire the timer ``key`` at once, unless it has fired already."""
    topic = WAKEUPS_TOPIC if table == WAKEUPS_TABLE else TICK_TOPIC
    return PushMessage(topic, encode_json({"fire": key}))


def key_to_fire(tick: bytes) -> str | None:
    """The key of the timer that the payload of a `fire_tick` names. None for any other tick."""
    try:
        return decode(tick, _FireTick).fire
    except MALFORMED:
        return None


def due_at(key: str) -> float:
    """When the timer with ``key`` is due. A malformed one is due at once, so that it is removed."""
    digits = key[:_DUE_DIGITS]
    return int(digits) / 1_000 if digits.isascii() and digits.isdigit() else 0.0


def fire_timer(changes: Changes, row: Row, table: str = TIMERS_TABLE) -> None:
    """Deletes the timer ``row``, and publishes its message."""
    changes.delete(table, row.key)
    try:
        changes.add(_message_of(row))
    except MALFORMED as error:
        changes.event("timer_malformed", key=row.key, reason=flaw_of(error))


def _message_of(row: Row) -> PushMessage:
    timer = decode(row.value, Timer)
    topic, key = check_topic(timer.topic), timer.key
    # The right to write timers must not give the pusher's rights to other topics.
    if not topic.startswith(("$push.", "$table.push.")):
        raise ValueError(f"a timer can't publish to {topic}")
    if (table := table_of(topic)) is not None:
        check_table(table)
        encode_key(key or "")
    return PushMessage(topic, timer.payload.encode(), None if key is None else key.encode())
