"""An `ObjectStore` for readers that run long, and so must outlast a short outage."""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TypeVar

from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable, ObjectInfo, ObjectStore
from lanyinglog.tasks.backoff import Backoff

PAUSE_S_MIN, PAUSE_S_MAX = 0.25, 5.0
REFUSALS_MAX = 3
"""A refusal counts as damage to its object, so it is believed only when it comes this often."""
_OF_CALLER = re.compile("RequestTimeTooSkewed|ExpiredToken|TokenRefreshRequired")
"""These refusals say nothing about an object, and end when the clock or the token is corrected."""
_COLD = "InvalidObjectState"
T = TypeVar("T")


class RetryingStore:
    """Repeats a read that fails, for up to ``patience_s`` without progress. A store that has never answered gets no
    patience, because its address is probably wrong. `close` ends the pauses of all threads.
    """

    def __init__(self, store: ObjectStore, patience_s: float) -> None:
        self._store, self._patience_s, self.address = store, patience_s, store.address
        self._has_answered = False
        self._closed = threading.Event()

    def close(self) -> None:
        self._closed.set()

    def _retry(self, call: Callable[[], T]) -> T:
        give_up_at = math.inf
        refusals = 0
        backoff = Backoff(PAUSE_S_MIN, PAUSE_S_MAX)
        while True:
            try:
                result = call()
            except ArchiveUnavailable as error:
                if error.has_progressed or give_up_at == math.inf:
                    give_up_at = time.monotonic() + self._patience_s
                    backoff.reset()
                is_of_caller = self._has_answered and _OF_CALLER.search(error.message)
                if isinstance(error, ArchiveRefused) and not is_of_caller:
                    refusals += 1
                    is_final = refusals >= REFUSALS_MAX or _COLD in error.message
                else:
                    is_final = not self._has_answered
                if is_final or time.monotonic() >= give_up_at or self._closed.wait(backoff.next_s()):
                    if is_of_caller:
                        raise ArchiveUnavailable(error.message) from None
                    raise
            else:
                self._has_answered = True
                return result

    def get(self, name: str) -> bytes | None:
        return self._retry(partial(self._store.get, name))

    def folders(self, folder: str) -> list[str]:
        return self._retry(partial(self._store.folders, folder))

    def objects(self, folder: str, after: str = "") -> Iterator[ObjectInfo]:
        listing: Iterator[ObjectInfo] | None = None

        def next_object() -> ObjectInfo | None:
            nonlocal listing
            rest = listing
            listing = None  # one that fails is spent, so the next attempt lists anew
            if rest is None:
                rest = self._store.objects(folder, after)
            found = next(rest, None)
            listing = rest
            return found

        while stored := self._retry(next_object):
            after = stored.name
            yield stored

    def put(self, name: str, content: bytes) -> None:
        self._store.put(name, content)

    def delete(self, names: Sequence[str]) -> None:
        self._store.delete(names)
