"""Counts work instead of timing it, so that tests of how a cost grows give the same result on a busy machine."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace


@contextmanager
def counting_lines() -> Iterator[SimpleNamespace]:
    """Counts in ``lines`` the lines of Python that this thread runs, in all tasks. Each turn of a loop counts again."""
    work = SimpleNamespace(lines=0)

    def trace(frame, event, argument):
        work.lines += event == "line"
        return trace

    before, collects = sys.gettrace(), gc.isenabled()
    gc.disable()  # or the finalizers of earlier tests' garbage would count
    sys.settrace(trace)
    try:
        yield work
    finally:
        sys.settrace(before)
        if collects:
            gc.enable()


def lines_run(function: Callable[[], object]) -> int:
    """How many lines of Python ``function`` runs in this thread."""
    with counting_lines() as work:
        function()
    return work.lines
