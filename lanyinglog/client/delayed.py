"""Delayed messages: the request that schedules a batch, and the listing of those that are pending."""

from __future__ import annotations

import secrets
import time
from datetime import datetime
from hashlib import sha256
from typing import NamedTuple

from lanyinglog.client.consumer.cursor import nanoseconds
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.producer.acks import Later
from lanyinglog.client.producer.ids import key_id
from lanyinglog.client.producer.standalone import KeyedContent, RepeatableRuns, own_and_alias
from lanyinglog.client.requests import calls, operations
from lanyinglog.client.warning_sink import warn
from lanyinglog.errors import BadRequest, KeyReused
from lanyinglog.format.batch import encode_batch, encode_identity
from lanyinglog.format.delayed import check_delayed_id
from lanyinglog.format.per_log import in_log
from lanyinglog.format.topics import check_filter, refuse_mqtt_wildcards
from lanyinglog.text.values import Duration, seconds
from lanyinglog.wire.fields import SEQ_MAX
from lanyinglog.wire.groups import DELAY_S_MAX
from lanyinglog.wire.requests import Delay

PAST_S_MAX = 60
"""A due time that is further in the past causes a warning. It is a mistake, and not a slow caller or a clock's skew."""


class DelayedMessage(NamedTuple):
    """A delayed message or batch that has yet to be published, as `Client.delayed` lists it."""

    id: str
    """Its id, which `Client.cancel_delayed` takes."""
    due: int
    """When it is due to be published, in nanoseconds since the epoch."""
    topic: str
    """The topic of its first message, or of the first that matches the listing's filter."""
    messages: int
    """The number of its messages."""
    bytes: int
    """Its encoded size, in bytes."""


class When(NamedTuple):
    """A due time or a delay, in ns. The other one is None."""

    due: int | None
    delay: int | None

    @classmethod
    def of(cls, delay: Duration | None, at: datetime | None) -> When:
        """Converts ``delay`` or ``at`` to a `When`. Raises `BadRequest` or `TypeError` unless exactly one is given, and
        it is valid.
        """
        delay = seconds(delay)
        if (delay is None) == (at is None):
            raise BadRequest("give either delay (seconds) or at (a datetime)")
        if at is not None and not isinstance(at, datetime):
            raise TypeError(f"at must be a datetime, not {at!r:.99}: for a number of seconds, use delay")
        if delay is not None and not (isinstance(delay, int | float) and 0 <= delay <= DELAY_S_MAX):
            raise BadRequest(f"delay must be 0 to {DELAY_S_MAX} seconds, not {delay!r}")
        if at is not None and at.utcoffset() is None:
            raise BadRequest(f"at has no time zone: give {at.isoformat()} one, or for local time call astimezone()")
        if at is not None and nanoseconds("at", at) < time.time_ns() - PAST_S_MAX * 10**9:
            warn("the time of a delayed message is in the past, so it is published at once", once=True)
        due_ns = None if at is None else nanoseconds("at", at)
        delay_ns = None if delay is None else int(delay * 1e9)
        return cls(due_ns, delay_ns)


async def schedule(
    servers: Servers,
    encoded: RepeatableRuns,
    when: When,
    *,
    id: int,
    name: str | None,
    owner: str = "",
    timeout: float,
) -> Later:
    """Stores a delayed batch. With a ``name``, its producer and id depend only on that, ``when`` and its identity.

    Raises `KeyReused` if the name has another batch, or if this one was cancelled.
    """
    producer = secrets.token_bytes(16)
    idempotency_key = alias = alias_id = None
    if name is not None:
        if not isinstance(name, str) or not name:
            raise BadRequest(f"name must be a unique string like 'reminder-7', not {name!r:.99}")
        own, other = own_and_alias(name, encoded)
        producer, id = _producer_and_id(own, when)
        idempotency_key = key_id(own.name)
        if other is not None:
            alias_producer, alias_id = _producer_and_id(other, when)
            alias = alias_producer + key_id(other.name)
    batch = encode_batch(producer, 1, encoded.runs, owner=owner)
    request = Delay(id, batch, when.due, when.delay, servers.log, idempotency_key, alias, alias_id)
    acked = await calls.store(servers, request, timeout=timeout)
    if acked.duplicate and name is not None:
        if not acked.first_seq:
            raise KeyReused(
                "a delayed message with this idempotency key is already stored, but was cancelled or has ended long ago"
            )
        warn(
            "nothing is scheduled, because this delayed message was published already:"
            " give a new message a new idempotency key"
        )
    return in_log(Later, servers.log)(acked.delayed_id or id, acked.timestamp)


def _producer_and_id(content: KeyedContent, when: When) -> tuple[bytes, int]:
    due = delay = None
    if content.identity:
        due, delay = when
    about = sha256(f"delayed {due} {delay} {content.name}".encode()).digest()
    digest = sha256(about + encode_identity(content.identity)).digest()
    return digest[:16], int.from_bytes(digest[16:]) % SEQ_MAX + 1


def id_of(later: Later | DelayedMessage | str) -> str:
    """Returns the text id of ``later``. Raises `BadRequest` unless ``later`` names a delayed message."""
    if isinstance(later, Later):
        return later.text_id
    if isinstance(later, DelayedMessage):
        return check_delayed_id(later.id)
    return check_delayed_id(later)


async def pending(
    logs: Logs, log: str | None, filter: str | None, *, after: str | None, limit: int | None, timeout: float
) -> list[DelayedMessage]:
    """Lists the pending delayed messages, earliest first. It asks for as many pages as ``limit`` needs."""
    if limit is not None and (type(limit) is not int or limit < 1):
        raise BadRequest(f"limit must be a positive integer or None, not {limit!r:.99}")

    def select(rows: calls.Rows, page: calls.Rows) -> bool:
        rows += page
        return limit is None or len(rows) < limit

    if filter is not None:
        refuse_mqtt_wildcards(check_filter(filter))
    arguments = {"filter": filter, "after": after}
    found = await operations.ask(logs, log, "delayed", arguments, timeout=timeout, select=select)
    return [DelayedMessage(*(row[name] for name in DelayedMessage._fields)) for row in found["rows"][:limit]]
