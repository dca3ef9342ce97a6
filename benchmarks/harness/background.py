"""Runs background load in a forked process, so that it never holds the interpreter's lock of the one that measures."""

from __future__ import annotations

import contextlib
import multiprocessing
from collections.abc import Callable, Iterator
from typing import TypeVar

from benchmarks.processes import READY_S_MAX, BenchmarkError

T = TypeVar("T")


@contextlib.contextmanager
def in_background(work: Callable[[], T]) -> Iterator[Callable[[], T]]:
    """Runs ``work`` until it returns or the block ends. Yields a function that waits for its result.

    Raises `BenchmarkError` if ``work`` fails, because a measurement without its background load is void.
    """
    context = multiprocessing.get_context("fork")
    receiver, sender = context.Pipe(duplex=False)
    process = context.Process(target=lambda: sender.send(work()), daemon=True)

    def result() -> T:
        with contextlib.suppress(EOFError):
            if receiver.poll(READY_S_MAX):
                value: T = receiver.recv()
                return value
        raise BenchmarkError("the background load failed, or did not end")

    with receiver:
        with sender:
            process.start()
        try:
            yield result
            if process.exitcode:
                raise BenchmarkError("the background load failed")
        finally:
            process.kill()
            process.join()
