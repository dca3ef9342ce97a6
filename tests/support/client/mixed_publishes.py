"""Mixes the ways in which a client publishes."""

from __future__ import annotations

import itertools
import random

import lanyinglog
import lanyinglog.sync


def payloads_of(messages: list[lanyinglog.Message]) -> list[bytes]:
    return [message.payload for message in messages]


class Mix:
    """Calls of all kinds, many of them at a time. ``sent`` is what they sent, in the order of the calls."""

    def __init__(self, client: lanyinglog.Client, publishers: list[lanyinglog.Publisher], seed: int) -> None:
        self._client = client
        self._publishers = publishers
        self._source = random.Random(seed)
        self._numbers = itertools.count()
        self.sent: list[bytes] = []

    def _next(self, count: int) -> list[tuple[str, bytes]]:
        """Topics and payloads of the next messages. It is called right before they are sent."""
        made = [(self._source.choice("abc"), b"%06d" % next(self._numbers)) for _ in range(count)]
        self.sent += [payload for _, payload in made]
        return made

    async def call(self) -> None:
        client, source = self._client, self._source
        publisher = source.choice(self._publishers)
        count = source.choice((1, 2, 9))
        match source.choice(("publish", "many", "batch", "block", "send", "send_many", "send_batch")):
            case "publish":
                await client.publish(*self._next(1)[0])
            case "many":
                await client.publish_many("m", [payload for _, payload in self._next(count)])
            case "batch":
                await client.publish_batch(self._next(count))
            case "block":
                async with client.batch() as batch:
                    for message in self._next(count):
                        batch.add(*message)
            case "send":
                for _ in range(count):
                    await publisher.send(*self._next(1)[0])
            case "send_many":
                await publisher.send_many("m", [payload for _, payload in self._next(count)])
            case "send_batch":
                await publisher.send_batch(self._next(count))
