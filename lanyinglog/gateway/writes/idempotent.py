"""Publishes a streamed request with an ``Idempotency-Key``, so that the whole request can be retried.

Batch boundaries depend only on the stream's content, so a retry produces the same batches and each is stored once.
Batches are published one at a time, because nothing else keeps them in order. A batch with topics of several logs is
published as one part for each.

The key of a part says how many lines of the stream its log has before it. The first part has the request's key itself,
so the same messages are a duplicate in JSON and over TCP too. Each upload thus walks along the parts that earlier
uploads have stored, and the log refuses one whose lines have changed. Only after the last of them is a key free, so no
line is stored twice, wherever the boundaries of a corrected file fall.

A stream that is cut off may end like a whole one, so its last batch may be stored with only its first lines. The
refusal says how many those are. If exactly these lines are a duplicate, the others follow as the next part.

Release 0.11.1 names a part by the number of its batch instead (`WebKey.former`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Self

from lanyinglog.client.conditions import RelayedCondition
from lanyinglog.client.producer.batching import BatchOptions, Source, prepare_one
from lanyinglog.client.producer.ids import WebKey
from lanyinglog.client.producer.standalone import batch_once
from lanyinglog.client.server_client import ServerClient
from lanyinglog.errors import KeyReused, LanyingError, Outcome, UnverifiableCondition
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import Routes
from lanyinglog.gateway.writes.trace_context import Item, traced
from lanyinglog.wire.fields import SEQ_MAX

BATCH_MESSAGES = 1_000
BATCH_BYTES = 256 << 10
_CHECKS = Source(BatchOptions())


def size_of(item: Item) -> int:
    """The size of a message without its topic. It determines batch boundaries, so it must never change."""
    _, payload, key, headers = item
    return len(payload) + len(key or b"") + sum(len(name) + len(text) for name, text in (headers or {}).items())


@dataclass
class IdempotentPublisher:
    """Publishes deterministic batches under ``key``, with the interface of
    `client.producer.publisher.Publisher`. ``check`` raises if the user may no longer publish to the given topics.
    The ``trace`` context is added to the messages, and may differ in a retry.
    """

    client: ServerClient
    key: WebKey
    timeout: float
    trace: Mapping[str, str]
    check: Callable[[Iterable[str]], None]
    on_ack: Callable[[Stored], None]
    acknowledged: int = 0
    unknown: int = 0
    _number: int = 0
    _items: list[Item] = field(default_factory=list)
    _bytes: int = 0
    _stored: Counter[str] = field(default_factory=Counter)  # how many of the lines so far each log has
    _stored_before: Counter[str] = field(default_factory=Counter)  # the same when the current batch began

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and self._items:
            await self._publish()

    async def flush(self) -> None:
        """Does nothing: publishing a partial batch would change the batch boundaries."""

    async def send(self, topic: str, payload: bytes, *, key: bytes | None, headers: Mapping[str, str]) -> None:
        prepare_one(_CHECKS, topic, payload, key, headers)  # validate now, while the error can name the line
        item = topic, payload, key, headers
        size = size_of(item)
        if self._items and self._bytes + size > BATCH_BYTES:
            await self._publish()
        self._items.append(item)
        self._bytes += size
        if len(self._items) >= BATCH_MESSAGES:
            await self._publish()

    async def _publish(self) -> None:
        items = self._items
        self._items = []
        self._bytes = 0
        self.check({topic for topic, *_ in items})  # they may have waited here for hours
        self._number += 1
        self._stored_before = self._stored.copy()
        while items:
            items = await self.client.with_newest_routes(partial(self._store_part, items), timeout=self.timeout)

    async def _store_part(self, items: list[Item], routes: Routes) -> list[Item]:
        """Stores the next part of ``items``, or finds that it is stored. Returns the items that are left."""
        log = routes.log_of(items[0][0])
        part: list[Item] = []
        others: list[Item] = []
        for item in items:
            if routes.log_of(item[0]) == log:
                part.append(item)
            else:
                others.append(item)
        if self._stored[log] > self._stored_before[log]:
            await self._check_may_continue(log, part[0])
        try:
            await self._store(log, part)
        except KeyReused as earlier:
            if not 0 < earlier.count < len(part):
                raise
            await self._store(log, part[: earlier.count])
            return part[earlier.count :] + others
        return others

    def _next_key(self, log: str) -> WebKey:
        """The key of the next part in ``log``."""
        text = str(self.key)
        if self._stored[log]:
            text += f"\0{self._stored[log]}"
        former = f"{self.key.former}\0{self._number}"
        in_batch = self._stored[log] - self._stored_before[log]
        if in_batch:
            former += f"\0{in_batch}"
        return WebKey(text, former, self.key.owner)

    async def _check_may_continue(self, log: str, item: Item) -> None:
        """Raises `KeyReused` if an earlier upload has ended this batch here, and has gone on with the next one.

        The keys of the parts prevent that by themselves, but a log has only their former names if it has stored them
        below feature level 18.
        """
        if await self._refusal_for(self._next_key(log), log, item) is not None:
            return
        next_batch = f"{self.key.former}\0{self._number + 1}"
        refusal = await self._refusal_for(WebKey(next_batch, next_batch, self.key.owner), log, item)
        if refusal is None:
            return
        # An equal upload may have passed this one since the first question.
        if await self._refusal_for(self._next_key(log), log, item) is None:
            raise _explained(refusal)

    async def _refusal_for(self, key: WebKey, log: str, item: Item) -> KeyReused | None:
        """Asks ``log`` whether ``key`` is taken, with a batch whose condition never holds."""
        topic = item[0]
        beyond_end = RelayedCondition(topic, None, SEQ_MAX)
        question = batch_once(key, [(topic, b"")], identified_by=(), conditions=[beyond_end])
        try:
            await self.client.store_in(log, question, timeout=self.timeout)
        except KeyReused as refusal:
            return refusal
        except UnverifiableCondition:
            pass
        return None

    async def _store(self, log: str, items: list[Item]) -> None:
        """Stores ``items`` as the next part in ``log``."""
        batch = batch_once(self._next_key(log), traced(items, self.trace), identified_by=items)
        try:
            stored = await self.client.store_in(log, batch, timeout=self.timeout)
        except KeyReused as error:
            raise _explained(error) from None
        except LanyingError as error:
            if error.outcome is Outcome.UNKNOWN and not self.unknown:
                self.unknown = len(items)
            raise
        self._stored[log] += len(items)
        self.acknowledged += stored.count
        self.on_ack(stored)


def _explained(error: KeyReused) -> KeyReused:
    """``error`` in the terms of an upload."""
    if error.count:  # otherwise the key is that of a delayed message
        error.message = (
            f"an upload with this Idempotency-Key is already stored, but from seq {error.first_seq} on it had other or"
            " more lines"
        )
    error.advice = "repeat the upload with its stored lines unchanged; only lines that are not stored get a new key"
    return error
