"""The connected clients whose rights can end, indexed so that an expiry or a revocation finds only its own."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import NamedTuple

from sortedcontainers import SortedList

from lanyinglog.access.rights import Rights, Token
from lanyinglog.errors import LanyingError

UNINDEXED_MAX = 256
NO_KEY = ""
"""Stands for the key of clients without a token, whose rights come from a rule."""


class WatchedClient(NamedTuple):
    """A client's rights, and the function that disconnects it."""

    rights: Rights
    end: Callable[[LanyingError], None]


class WatchedClients:
    """Clients by handle, by the key and user of their tokens, and by expiry."""

    def __init__(self) -> None:
        self.by_handle: dict[int, WatchedClient] = {}
        self._handles = itertools.count(1)
        self._unindexed: set[int] = set()  # most HTTP requests end before anybody searches
        self._by_user = SortedList()  # (key, user, handle)
        self._by_expiry = SortedList()  # (ends_at, handle)

    def add(self, client: WatchedClient) -> int:
        """Adds ``client``, and returns its handle, which is never 0."""
        handle = next(self._handles)
        self.by_handle[handle] = client
        self._unindexed.add(handle)
        if len(self._unindexed) > UNINDEXED_MAX:
            self._index()
        return handle

    def _index(self) -> None:
        while self._unindexed:
            client = self.by_handle[handle := self._unindexed.pop()]
            self._by_user.add((*_owner(client), handle))
            if isinstance(token := client.rights.credential, Token):
                self._by_expiry.add((token.ends_at, handle))

    def discard(self, handle: int) -> None:
        client = self.by_handle.pop(handle, None)
        if handle in self._unindexed:
            self._unindexed.remove(handle)
        elif client is not None:
            self._by_user.remove((*_owner(client), handle))
            if isinstance(token := client.rights.credential, Token):
                self._by_expiry.remove((token.ends_at, handle))

    def of(self, key: str, user: str = "") -> list[int]:
        """The handles of the clients with a token that ``key`` has signed for ``user``, or for anybody if that is
        empty.
        """
        self._index()
        start, stop = ((key, user), (key, user + "\0")) if user else ((key,), (key + "\0",))
        return [handle for *_, handle in self._by_user.irange(start, stop)]

    def expired(self, now_s: float) -> list[int]:
        self._index()
        return [handle for _, handle in itertools.takewhile(lambda expiry: expiry[0] <= now_s, self._by_expiry)]


def _owner(client: WatchedClient) -> tuple[str, str]:
    token = client.rights.credential
    return (token.key, token.user) if isinstance(token, Token) else (NO_KEY, "")
