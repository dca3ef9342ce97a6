"""Collects the questions for presence that arrive together, and asks the cluster once for all of them."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

import trio

from lanyinglog.client.presence import Readers

PAUSE_S = 0.2
"""The minimum interval between two rounds. Each costs every node a connection."""


@dataclass(slots=True)
class _PresenceRound:
    filters: set[str] = field(default_factory=set)
    users: dict[str, Counter[str]] | None = None


class PresenceRounds:
    """Collects the questions for presence that arrive together, and asks the cluster once for all of them.

    A caller gets the result of a round that began after its call. If it fails, the next caller repeats it. Unlike a
    `tasks.shared_call.SharedCall`, a round has arguments: the filters of all its callers.
    """

    def __init__(self, ask: Callable[[Sequence[str]], Awaitable[Readers]]) -> None:
        self._ask = ask
        self._asking = trio.Lock()
        self._next = _PresenceRound()
        self._free_at = 0.0

    async def users(self, filter: str) -> Mapping[str, int]:
        """The number of clients of each user that cover ``filter``. Those without a user have the empty name."""
        own = self._next
        own.filters.add(filter)
        async with self._asking:
            if own.users is None:
                await trio.sleep_until(self._free_at)
                if own is self._next:
                    self._next = _PresenceRound()
                users: dict[str, Counter[str]] = defaultdict(Counter)
                for (asked, user), count in (await self._ask(sorted(own.filters))).items():
                    users[asked][user] = count
                own.users = users
                self._free_at = trio.current_time() + PAUSE_S
        return own.users[filter]
