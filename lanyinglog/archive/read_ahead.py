"""Reads many small objects in order, with the next ones under way. A day has 17,280, and a bucket may be 30 ms away."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Protocol, TypeVar

from lanyinglog.archive.layout import fetch_object, unpack_object
from lanyinglog.archive.object_store import ObjectStore

OBJECTS_MAX, BYTES_MAX = 32, 24 << 20
"""What may be under way or waiting, as it is stored. One more object may exceed the bytes."""


class Listed(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def size(self) -> int: ...


T = TypeVar("T", bound=Listed)


def read_ahead(
    store: ObjectStore, folder: str, objects: Iterable[T]
) -> Generator[tuple[T, Callable[[], tuple[bytes, int]]], None, None]:
    """Yields each of ``objects``, with a function that does what `read_object` would."""

    def finish(name: str, fetched: Future[bytes]) -> tuple[bytes, int]:
        return unpack_object(name, fetched.result())

    threads = ThreadPoolExecutor(OBJECTS_MAX)
    waiting: deque[tuple[T, Callable[[], tuple[bytes, int]]]] = deque()
    try:
        for listed in objects:
            name = folder + listed.name
            fetched = threads.submit(fetch_object, store, name)
            waiting.append((listed, partial(finish, name, fetched)))
            while len(waiting) >= OBJECTS_MAX or sum(ahead.size for ahead, _ in waiting) >= BYTES_MAX:
                yield waiting.popleft()
        while waiting:
            yield waiting.popleft()
    finally:
        threads.shutdown(wait=False, cancel_futures=True)
