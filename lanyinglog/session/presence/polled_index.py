"""Finds the clients of a process that subscribe to a topic, without looking at the others.

A process builds its index when it is first asked for presence. Afterwards a client whose subscriptions change is only
marked, and is indexed again at the next question.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from typing import Protocol

from lanyinglog.format.topics import covers
from lanyinglog.log.subscriber_index import SubscriberIndex
from lanyinglog.net.loop_budget import yield_if_spent
from lanyinglog.wire.monitoring import Page, first_page, reader_key


class PresentClient(Hashable, Protocol):
    user: str

    def filters(self) -> tuple[str, ...]: ...

    def filters_by_subscriber(self) -> list[tuple[str, ...]]: ...

    def reads(self, log: str) -> bool: ...

    def is_worker(self) -> bool: ...


class PresenceIndex:
    def __init__(self, clients: Iterable[PresentClient]) -> None:
        self._index: SubscriberIndex[PresentClient] = SubscriberIndex()
        self._filters: dict[PresentClient, tuple[str, ...]] = {}
        self._workers: set[PresentClient] = set()
        """Members of consumer groups, whose filters are the group's and change without them."""
        self.changed = set(clients)
        """The clients that have to be indexed again."""

    def discard(self, client: PresentClient) -> None:
        self.changed.discard(client)
        self._workers.discard(client)
        self._index.discard(client, self._filters.pop(client, ()))

    async def update(self) -> None:
        """Indexes the clients that have changed."""
        self.changed |= self._workers
        for _ in range(len(self.changed)):
            await yield_if_spent()
            if not self.changed:
                return
            client = self.changed.pop()
            self.discard(client)
            if client.is_worker():
                self._workers.add(client)
            if filters := client.filters():
                self._filters[client] = filters
                self._index.add(client, filters)

    def readers(self, filters: Sequence[str], log: str, after: str) -> Page:
        """A page of the operation ``present``: how many subscribers of each user cover each filter in ``log``."""
        counts: Counter[str] = Counter()
        for number, asked in enumerate(filters):
            # The index takes a wildcard of ``asked`` for an ordinary token, and so finds a few too many.
            for client in self._index.among([asked]):
                if not client.reads(log):
                    continue
                for subscribed in client.filters_by_subscriber():
                    if asked in subscribed or any(covers(pattern, asked) for pattern in subscribed):
                        counts[reader_key(number, client.user)] += 1
        return first_page([key, counts[key]] for key in sorted(counts) if key > after)
