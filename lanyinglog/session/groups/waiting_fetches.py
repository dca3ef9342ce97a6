"""Limits the fetches that wait for a message at the leader, because each may hold one of its connections (P8).

One beyond the limit is answered at once, and the web port asks again after a pause.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from lanyinglog.format.owners import add_held

CONNECTIONS_SHARE = 0.75


class WaitingFetches:
    def __init__(self, connections_max: int) -> None:
        self._left = int(connections_max * CONNECTIONS_SHARE)
        self._held = Counter[str]()

    @contextmanager
    def place(self, owner: str) -> Iterator[bool]:
        """Yields whether a fetch may wait. A user may hold no more places than are left for others."""
        held = self._held[owner] if owner else 0
        taken = self._left > held
        self._left -= taken
        add_held(self._held, owner, taken)
        try:
            yield taken
        finally:
            self._left += taken
            add_held(self._held, owner, -taken)
