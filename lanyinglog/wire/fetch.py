"""Requests of connectionless workers (pull consumers), such as those over HTTP. The log's leader serves them.

`Fetch` takes messages from a consumer group, and `Finish` or `TransactFetched` acknowledges them. Nothing stays open
in between, and the leader may change, because the log itself records who holds each message (`machine.groups.Failure`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, NamedTuple, Self

from lanyinglog.format.batch import OWNER_BYTES_MAX
from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import FILTER, TEXT, Fields, Value
from lanyinglog.wire.groups import DELAY_MS_MAX, REASON_BYTES_MAX, AckKind
from lanyinglog.wire.requests import DEFAULT_LOG, RequestWithStart, Start

FETCHED_AT_ONCE_MAX = 1_000
WAIT_MS_MAX = 60_000
READABLE_MAX = 128
MARK_MIN, MARK_MAX = 10**6, 10**12 - 1
"""A mark is the random id of one `Fetch`. Whoever knows it may acknowledge the messages of that fetch."""


class Fetch(RequestWithStart, frozen=True):
    """Takes up to ``messages`` messages from ``group``, and waits up to ``wait_ms`` if there are none.

    ``options`` and ``start`` are as in `Work`. The reply is `Deliver`, possibly empty. A retry with the same ``mark``
    gets the same messages. If ``create`` is false, it never creates the group. A gateway lists in ``readable`` what
    its caller may read, and the group's filters must lie within that. It also names the caller as the ``owner`` of a
    group that the request creates, and says whether that owner ``may_hold`` (`format.owners`).
    """

    KIND, NAME, FEATURE = 14, "fetch", "groups"
    FIELDS: ClassVar = {
        "log": TEXT,
        "group": TEXT,
        "options": Value(dict),
        "start": Value(dict),
        "messages": Value(int, 1, FETCHED_AT_ONCE_MAX),
        "wait_ms": Value(int, 0, WAIT_MS_MAX),
        "mark": Value(int, MARK_MIN, MARK_MAX),
        "create": Value(bool, or_null=True),
        "readable": Value(list, 0, READABLE_MAX, or_null=True, items=FILTER),
        "owner": Value(str, high=OWNER_BYTES_MAX, or_null=True),
        "may_hold": Value(bool, or_null=True),
    }
    group: str
    options: Mapping[str, Any]
    start: Start
    messages: int
    wait_ms: int
    mark: int
    log: str = DEFAULT_LOG
    create: bool | None = None
    readable: tuple[str, ...] | None = None
    owner: str | None = None
    may_hold: bool | None = None


class Finished(NamedTuple):
    """An ack for message ``seq``, which was fetched under ``mark``. The other fields are as in `groups.AckRange`."""

    kind: AckKind
    seq: int
    mark: int
    delay_ms: int | None = None
    reason: str = ""


class Finish(WireMessage, frozen=True):
    """Acknowledges fetched messages. ``words`` is a flat list of triples: `AckKind`, seq and mark.

    A failed message is redelivered after ``delay_ms``. The reply is `Settled`, whose number counts the messages that
    were already settled.
    """

    KIND, NAME, FEATURE = 15, "finish", "groups"
    FIELDS: ClassVar = {
        "log": TEXT,
        "group": TEXT,
        "words": Value(list, 3, 3 * FETCHED_AT_ONCE_MAX, items=Value(int, 1)),
        "delay_ms": Value(int, 0, DELAY_MS_MAX, or_null=True),
        "reason": Value(str, high=REASON_BYTES_MAX),
    }
    group: str
    words: tuple[int, ...]
    delay_ms: int | None = None
    reason: str = ""
    log: str = DEFAULT_LOG

    @property
    def finished(self) -> list[Finished]:
        triples = zip(self.words[::3], self.words[1::3], self.words[2::3], strict=True)
        return [Finished(AckKind(kind), seq, mark, self.delay_ms, self.reason) for kind, seq, mark in triples]

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        values = cls._attributes(fields, body)
        if len(values["words"]) % 3 or any(kind not in list(AckKind) for kind in values["words"][::3]):
            raise fields.fail("its acks are not triples of an ack kind, a seq and a mark")
        return cls(**values)


class TransactFetched(WireMessage, frozen=True):
    """Atomically stores a batch and acknowledges fetched messages. ``deliveries`` is a flat list of seqs and marks.

    The reply is `Acked`. It is a duplicate without messages if all of them were already settled.
    """

    KIND, NAME, FEATURE, HAS_BODY, BODY = 32, "transact_fetched", "conditions", True, Body("batch")
    FIELDS: ClassVar = {
        "log": TEXT,
        "group": TEXT,
        "deliveries": Value(list, 2, 2 * FETCHED_AT_ONCE_MAX, items=Value(int, 1)),
    }
    group: str
    deliveries: tuple[int, ...]
    batch: bytes
    log: str = DEFAULT_LOG

    @property
    def finished(self) -> list[Finished]:
        pairs = zip(self.deliveries[::2], self.deliveries[1::2], strict=True)
        return [Finished(AckKind.ACK, seq, mark) for seq, mark in pairs]

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        values = cls._attributes(fields, body)
        if len(values["deliveries"]) % 2:
            raise fields.fail("its deliveries are not pairs of a seq and a mark")
        return cls(**values)
