"""Publishes a streamed request with an ``Idempotency-Key``, so that the whole request can be retried.

Batch boundaries depend only on the stream's content, so a retry produces the same batches and each is stored once.
Batches are published one at a time, because nothing else keeps them in order. Each has a key of its own, so the log
refuses one whose lines have changed.

A stream that is cut off may end like a whole one, so its last batch may be stored with only its first lines. The
refusal says how many those are. If exactly these lines are a duplicate, the others follow under a longer key.

A batch with topics of several logs is published as one part for each. Routes do not change for topics that have
messages, so a retry produces the same parts too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Self

from lanyinglog.client.producer.batching import BatchOptions, Source, prepare_one
from lanyinglog.client.server_client import ServerClient
from lanyinglog.errors import BadRequest, KeyReused, LanyingError, Outcome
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
            try:
                await self._publish_part(part)
            except BadRequest as error:
                if type(error) is not BadRequest or self.client.routes is routes:
                    raise
                await self._publish_parts(part)  # it spans logs after all

    async def _publish_part(self, part: list[Item]) -> None:
        """Stores those messages of ``part`` that no earlier upload has stored."""
        name = f"{self.name}\0{self._number}"
        done = 0
        while done < len(part):
            rest = part[done:]
            try:
                done += await self._store(name, rest)
            except KeyReused as earlier:
                if not 0 < earlier.count < len(rest):
                    raise
                done += await self._store(name, rest[: earlier.count])
            name = f"{self.name}\0{self._number}\0{done}"

    async def _store(self, name: str, items: list[Item]) -> int:
        """Stores ``items`` as one batch under the key ``name``, and returns their number."""
        sent = traced(items, self.trace)
        try:
            stored = await self.client.store_for(self.owner, name, sent, identified_by=items, timeout=self.timeout)
        except KeyReused as error:
            error.message = (
                f"an earlier upload with this Idempotency-Key had other or more lines, from seq {error.first_seq} on"
            )
            error.advice = "repeat the upload with its stored lines unchanged, or give other lines a new key"
            raise
        except LanyingError as error:
            if error.outcome is Outcome.UNKNOWN and not self.unknown:
                self.unknown = len(items)
            raise
        self.acknowledged += stored.count
        self.on_ack(stored)
        return len(items)
