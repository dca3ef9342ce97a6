"""Finds objects that only the garbage collector could free. A node may never collect them (`process.gc_tuning`)."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def without_collector(kind: type) -> Iterator[Callable[[], int]]:
    """Yields a function that counts the objects of ``kind`` that were made in the block, and still exist."""
    gc.disable()
    gc.freeze()  # which hides all earlier objects
    try:
        yield lambda: sum(type(one) is kind for one in gc.get_objects())
    finally:
        gc.unfreeze()
        gc.enable()
