"""Tunes Python's garbage collector so that its pauses don't stall a process.

The collector stops the process while it searches for reference cycles. A node creates hardly any, but holds millions of
objects for groups and connections. To search them all takes a second, and a leader that pauses for so long is replaced.

So no collection may find many objects. New ones are searched soon, and what survives a slow collection is frozen, and
never searched again. Reference counting still frees frozen objects, but not their cycles. **Whatever lives long must
therefore break its own cycles when it ends**, as connections do. ``jepsen-style/leak_probe`` checks that.

Errors are exempt. One that is stored forms a cycle with the frames of its traceback almost wherever that happens, also
in libraries. So a frozen error loses its traceback after `TRACEBACK_S`.
"""

from __future__ import annotations

import gc
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import chain, compress, repeat, tee

import trio

from lanyinglog.client.producer.malloc_tuning import keep_freed_memory

THRESHOLD = 10_000
"""New objects before a young collection; Python's default is 700. A publish's objects live until it is acknowledged,
and are then freed by reference counting. Scanning them repeatedly takes 10 % of the leader's time with 500 producers.
"""
OLDER = 1, 1
"""The thresholds of generations 1 and 2: a full collection comes after about 70,000 new objects."""
COLLECTION_S_MAX = 0.03
PERIOD_S = 0.25
"""Python counts new objects minus freed ones. While new connections replace old ones, it would never collect, and then
search them all at once. So a timer collects too.
"""
TRACEBACK_S = 60.0
"""By then an error has been handled or logged."""


def settle() -> None:
    """Freezes all existing objects, and keeps later collections short. Call it once, in the event loop."""
    keep_freed_memory()  # or page faults cost more than decompressing a batch to check it
    gc.collect()
    gc.freeze()
    gc.set_threshold(THRESHOLD, *OLDER)
    gc.callbacks.append(freezer := _Freezer())
    trio.lowlevel.spawn_system_task(freezer.run)


@contextmanager
def loading() -> Iterator[None]:
    """A block that builds large, lasting state. Nothing is collected meanwhile, and all is frozen at its end."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _surviving_errors() -> Iterator[BaseException]:
    """The errors that a full collection has left. It runs no Python code, so no other thread runs within its `list`.

    `gc.get_objects` also returns the tuples that other threads are still building. Such a thread gets a `SystemError`
    if it goes on while anything else refers to its tuple. So even that call is left to the iterator.
    """
    oldest_generation = 2  # the youngest has these iterators, which would then keep themselves and their items
    objects = chain.from_iterable(map(gc.get_objects, [oldest_generation]))
    candidates, judged = tee(objects)
    are_errors = map(issubclass, map(type, judged), repeat(BaseException))
    return compress(candidates, are_errors)


class _Freezer:
    """A `gc.callbacks` hook that freezes the survivors of a slow full collection."""

    def __init__(self) -> None:
        self._began = 0.0  # CPU time, which other processes don't affect
        self._young_s = 0.0  # spent since the last full collection, which the next one may take in addition
        self._errors: deque[tuple[float, list[BaseException]]] = deque()  # by the time of their freeze

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        if phase == "start":
            self._began = time.thread_time()
            return
        took_s = time.thread_time() - self._began
        self._young_s += took_s
        if info["generation"] == 2:
            self._young_s = 0.0
            if took_s > COLLECTION_S_MAX:
                errors = list(_surviving_errors())
                self._errors.append((time.monotonic(), errors))
                gc.freeze()

    def _drop_tracebacks(self) -> None:
        while self._errors and time.monotonic() - self._errors[0][0] >= TRACEBACK_S:
            for error in self._errors.popleft()[1]:
                error.with_traceback(None)

    async def run(self) -> None:
        while True:
            await trio.sleep(PERIOD_S)
            self._drop_tracebacks()
            if gc.isenabled():
                gc.collect(2 if self._young_s > COLLECTION_S_MAX else 1)
