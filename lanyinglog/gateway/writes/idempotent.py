"""Publishes a streamed request with an ``Idempotency-Key``, so that the whole request can be retried.

Batch boundaries depend only on the stream's content, so a retry produces the same batches and each is stored once.
Batches are published one at a time, because nothing else keeps them in order. If the stream is truncated, its last
partial batch is not published: in the retry, that batch would have different content.

A batch with topics of several logs is published as one part for each. Routes do not change for topics that have
messages, so a retry produces the same parts too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Self

from lanyinglog.client.producer.batching import BatchOptions, Source, prepare_one
from lanyinglog.client.server_client import ServerClient
from lanyinglog.errors import BadRequest, LanyingError, Outcome
from lanyinglog.format.results import Stored
from lanyinglog.gateway.writes.trace_context import Item, traced

BATCH_MESSAGES = 1_000
BATCH_BYTES = 256 << 10
_CHECKS = Source(BatchOptions())


def size_of(item: Item) -> int:
    """The size of a message without its topic. It determines batch boundaries, so it must never change."""
    _, payload, key, headers = item
    return len(payload) + len(key or b"") + sum(len(name) + len(text) for name, text in (headers or {}).items())


@dataclass
class IdempotentPublisher:
    """Publishes deterministic batches under the key ``name``, with the interface of
    `client.producer.publisher.Publisher`. ``check`` raises if the user may no longer publish to the given topics.
    The ``trace`` context is added to the messages, and may differ in a retry.
    """

    client: ServerClient
    name: str
    owner: str
    timeout: float
    trace: Mapping[str, str]
    check: Callable[[Iterable[str]], None]
    on_ack: Callable[[Stored], None]
    acknowledged: int = 0
    unknown: int = 0
    _number: int = 0
    _items: list[Item] = field(default_factory=list)
    _bytes: int = 0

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
        await self._publish_parts(items)

    async def _publish_parts(self, items: list[Item]) -> None:
        routes = self.client.routes
        parts: dict[str, list[Item]] = {}
        for item in items:
            parts.setdefault(routes.log_of(item[0]), []).append(item)
        for part in parts.values():
            name = f"{self.name}\0{self._number}"
            sent = traced(part, self.trace)
            try:
                stored = await self.client.store_for(self.owner, name, sent, identified_by=part, timeout=self.timeout)
            except LanyingError as error:
                if type(error) is BadRequest and self.client.routes is not routes:  # it spans logs after all
                    await self._publish_parts(part)
                    continue
                if error.outcome is Outcome.UNKNOWN and not self.unknown:
                    self.unknown = len(part)
                raise
            self.acknowledged += stored.count
            self.on_ack(stored)
