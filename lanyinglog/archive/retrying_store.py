"""An `ObjectStore` for readers that run long, and so must outlast a short outage."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TypeVar

from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable, ObjectInfo, ObjectStore

PAUSE_S_MIN, PAUSE_S_MAX = 0.25, 5.0
T = TypeVar("T")


class RetryingStore:
    """Repeats a read that fails, for up to ``patience_s``. A store that has never answered gets no second attempt,
    because its address is probably wrong. `close` ends the pauses of all threads.
    """

    def __init__(self, store: ObjectStore, patience_s: float) -> None:
        self._store, self._patience_s, self.address = store, patience_s, store.address
        self._has_answered = False
        self._closed = threading.Event()

    def close(self) -> None:
        self._closed.set()

    def _retry(self, call: Callable[[], T]) -> T:
        give_up_at, pause_s = time.monotonic() + self._patience_s, PAUSE_S_MIN
        while True:
            try:
                result = call()
            except ArchiveUnavailable as error:
                is_final = isinstance(error, ArchiveRefused) or not self._has_answered
                if is_final or time.monotonic() >= give_up_at or self._closed.wait(pause_s):
                    raise
                pause_s = min(2 * pause_s, PAUSE_S_MAX)
            else:
                self._has_answered = True
                return result

    def get(self, name: str) -> bytes | None:
        return self._retry(partial(self._store.get, name))

    def folders(self, folder: str) -> list[str]:
        return self._retry(partial(self._store.folders, folder))

    def objects(self, folder: str, after: str = "") -> Iterator[ObjectInfo]:
        listing: list[Iterator[ObjectInfo]] = []

        def next_object() -> ObjectInfo | None:
            rest = listing.pop() if listing else self._store.objects(folder, after)  # one that has failed is spent
            found = next(rest, None)
            listing.append(rest)
            return found

        while stored := self._retry(next_object):
            after = stored.name
            yield stored

    def put(self, name: str, content: bytes) -> None:
        self._store.put(name, content)

    def delete(self, names: Sequence[str]) -> None:
        self._store.delete(names)
