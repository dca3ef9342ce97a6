"""Runs a coroutine with its own context variables, in the calling task.

A new task would have its own too, but it costs more, and some libraries keep a connection for each task.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Coroutine, Generator
from contextvars import copy_context
from typing import Any


@types.coroutine
def in_copied_context(coroutine: Coroutine[Any, Any, None]) -> Generator[Any, Any, None]:
    """Awaits ``coroutine``. What it sets in context variables does not reach the caller."""
    context = copy_context()
    resume: Callable[[Any], Any] = coroutine.send
    received = None
    while True:
        try:
            awaited = context.run(resume, received)
        except StopIteration:
            return
        finally:
            received = None  # an exception would otherwise form a cycle with this frame
        try:
            received = yield awaited
            resume = coroutine.send
        except BaseException as thrown:
            received = thrown
            resume = coroutine.throw
