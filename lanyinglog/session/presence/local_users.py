"""Finds the users of the watched topics among the clients of one process, and lists their changes as rows. No I/O.

A client whose subscriptions change is only marked, and is indexed at the next `LocalUsers.take`. Nothing is indexed
until somebody in the cluster watches a topic.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Hashable, Iterable
from typing import Protocol

from sortedcontainers import SortedDict

from lanyinglog.format.owners import add_held
from lanyinglog.format.topics import covers, has_wildcard, key_prefixes
from lanyinglog.log.subscriber_index import SubscriberIndex
from lanyinglog.wire.presence import ROWS_MAX, PresenceRow, PresenceStep, take_rows

INDEXED_AT_ONCE = 500
"""Clients, and new topics, in one `LocalUsers.take`: a few milliseconds."""


class UserClient(Hashable, Protocol):
    @property
    def user(self) -> str: ...

    def present_in(self) -> Collection[str]:
        """The filters whose topics its user is present in."""


class LocalUsers:
    def __init__(self) -> None:
        self._changed: dict[UserClient, None] = {}
        self._indexed: dict[UserClient, Collection[str]] = {}
        self._clients: dict[str, Counter[str]] = {}  # by filter and user
        self._filters: SubscriberIndex[str] = SubscriberIndex()
        self._watched = SortedDict()  # by topic and user, the number of filters that cover the topic
        self._new_topics: dict[str, None] = {}
        self._rows: deque[PresenceRow] = deque()

    def note(self, client: UserClient) -> None:
        """Marks ``client`` to be indexed again. Call it when the result of `UserClient.present_in` may have changed."""
        self._changed[client] = None

    def discard(self, client: UserClient) -> None:
        self._changed.pop(client, None)
        self._index(client, ())

    def watch(self, topic: str) -> None:
        self._new_topics[topic] = None

    def unwatch(self, topic: str) -> None:
        self._new_topics.pop(topic, None)
        self._watched.pop(topic, None)

    def unwatch_all(self) -> None:
        self._new_topics.clear()
        self._watched.clear()
        self._rows.clear()

    @property
    def has_more(self) -> bool:
        """Whether `take` has anything to do."""
        return bool(self._rows or self._new_topics or (self._changed and self._watched))

    def take(self) -> list[PresenceRow]:
        """Indexes a limited number of new topics and changed clients, and returns the rows of one frame, possibly
        none.
        """
        for _ in range(INDEXED_AT_ONCE):
            if len(self._rows) >= ROWS_MAX:
                break
            if self._new_topics:
                self._begin(self._new_topics.popitem()[0])
            elif self._changed and self._watched:
                client = self._changed.popitem()[0]
                self._index(client, client.present_in())
            else:
                break
        return take_rows(self._rows)

    def _begin(self, topic: str) -> None:
        # The index takes a wildcard of ``topic`` for an ordinary token, and so finds a few too many.
        covering = [filter for filter in self._filters.among([topic]) if covers(filter, topic)]
        users = self._watched[topic] = Counter(user for filter in covering for user in self._clients[filter])
        self._rows.append((PresenceStep.BEGIN, topic, ""))
        self._rows.extend((PresenceStep.JOIN, topic, user) for user in users)

    def _index(self, client: UserClient, filters: Collection[str]) -> None:
        before = self._indexed.pop(client, ())
        if filters:
            self._indexed[client] = filters
        if filters != before:
            for filter in set(filters).difference(before):
                self._count(filter, client.user, 1)
            for filter in set(before).difference(filters):
                self._count(filter, client.user, -1)

    def _count(self, filter: str, user: str, change: int) -> None:
        if filter not in self._clients:
            self._clients[filter] = Counter()
            self._filters.add(filter, [filter])
        if is_first_or_last(self._clients[filter], user, change):
            for topic in self._covered_by(filter):
                if is_first_or_last(self._watched[topic], user, change):
                    self._rows.append((PresenceStep.JOIN if change > 0 else PresenceStep.LEAVE, topic, user))
        if not self._clients[filter]:
            del self._clients[filter]
            self._filters.discard(filter, [filter])

    def _covered_by(self, filter: str) -> Iterable[str]:
        if not has_wildcard(filter):
            return [filter] if filter in self._watched else []
        [prefix] = key_prefixes([filter])
        return [topic for topic in self._watched.irange(prefix, prefix + "\U0010ffff") if covers(filter, topic)]


def is_first_or_last(counts: Counter[str], user: str, change: int) -> bool:
    """Adds ``change``, which is 1 or -1, to the count of ``user``. Returns whether that was or has become 0."""
    add_held(counts, user, change)
    return counts[user] == max(change, 0)
